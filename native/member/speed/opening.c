/* Lets every thread open the files of a database.
 *
 * libdqlite finds a database by its name, in a list without a lock, because only the thread of the event loop should need it.
 * But SQLite opens the write-ahead log with a connection's first statement, and pace.c runs that in another thread. If a client
 * created a database meanwhile, the list moved, and the member crashed.
 */
#define _GNU_SOURCE /* PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP */
#include "member.h"

#include <pthread.h>

static pthread_mutex_t list = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP;

/* libdqlite's functions, which all members of a process share. */
static int (*engine_open)(sqlite3_vfs *, const char *, sqlite3_file *, int, int *);
static int (*engine_access)(sqlite3_vfs *, const char *, int, int *);
static int (*engine_close)(sqlite3_file *);

static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *given)
{
	if (name == NULL) { /* a temporary file, on the disk */
		file->pMethods = NULL;
		return has_descriptors_left() ? engine_open(vfs, name, file, flags, given) : MEMBER_TOO_MANY_FILES;
	}
	pthread_mutex_lock(&list);
	int rc = engine_open(vfs, name, file, flags, given);
	pthread_mutex_unlock(&list);
	return rc;
}

static int has_file(sqlite3_vfs *vfs, const char *name, int flags, int *out)
{
	pthread_mutex_lock(&list);
	int rc = engine_access(vfs, name, flags, out);
	pthread_mutex_unlock(&list);
	return rc;
}

/* This takes a database off the list that PRAGMA delete_database has emptied. */
static int close_file(sqlite3_file *file)
{
	pthread_mutex_lock(&list);
	int rc = engine_close(file);
	pthread_mutex_unlock(&list);
	return rc;
}

void guard_names(sqlite3_vfs *vfs)
{
	engine_open = vfs->xOpen;
	engine_access = vfs->xAccess;
	vfs->xOpen = open_file;
	vfs->xAccess = has_file;
}

void guard_closing(sqlite3_io_methods *methods)
{
	engine_close = methods->xClose;
	methods->xClose = close_file;
}
