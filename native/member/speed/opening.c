/* Lets every thread open the files of a database, in a time that does not grow with the number of databases.
 *
 * libdqlite finds a database by its name, in a list without a lock, because only the thread of the event loop should need it.
 * But SQLite opens the write-ahead log with a connection's first statement, and pace.c runs that in another thread. If a client
 * created a database meanwhile, the list moved, and the member crashed.
 *
 * libdqlite also reads that list from its beginning, several times for each connection. So it is kept in order here, and
 * libdqlite gets to see only the place that matters.
 */
#define _GNU_SOURCE /* PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP */
#include "engine.h"
#include "engine_vfs.h"
#include "member.h"

#include <pthread.h>

static pthread_mutex_t list = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP;

/* libdqlite's functions, which all members of a process share. */
static int (*engine_open)(sqlite3_vfs *, const char *, sqlite3_file *, int, int *);
static int (*engine_access)(sqlite3_vfs *, const char *, int, int *);
static int (*engine_close)(sqlite3_file *);

/* Return the first place whose name does not come before the first `size` bytes of `name`. */
static unsigned place_of(const struct vfs_files *files, const char *name, size_t size)
{
	unsigned low = 0, high = files->count;
	while (low < high) {
		unsigned middle = low + (high - low) / 2;
		if (strncmp(files->databases[middle]->name, name, size) < 0) {
			low = middle + 1;
		} else {
			high = middle;
		}
	}
	return low;
}

/* Bytes of a file's name that are the name of its database. */
static size_t stem_size(const char *name)
{
	const char *suffix = strrchr(name, '-');
	bool has_suffix = suffix != NULL && (strcmp(suffix, "-wal") == 0 || strcmp(suffix, "-journal") == 0);
	return has_suffix ? (size_t)(suffix - name) : strlen(name);
}

/* Leave only the database of a file in the list, or none. Return the whole list. */
static struct vfs_files narrow(struct vfs_files *files, const char *name)
{
	struct vfs_files all = *files;
	size_t size = stem_size(name);
	unsigned place = place_of(files, name, size);
	const char *found = place < all.count ? all.databases[place]->name : NULL;
	files->count = found != NULL && strncmp(found, name, size) == 0 && found[size] == '\0';
	files->databases = files->count == 0 ? NULL : &all.databases[place];
	return all;
}

/* Go back to the whole list. */
static void widen(struct vfs_files *files, const struct vfs_files *all)
{
	files->databases = all->databases;
	files->count = all->count;
}

/* Open the file of a database that `all` does not have. If libdqlite creates one, put it in its place there. */
static int open_new(sqlite3_vfs *vfs, struct vfs_files *all, const char *name, sqlite3_file *file, int flags, int *given)
{
	struct vfs_files *files = vfs->pAppData;
	struct vfs_database **larger = sqlite3_realloc64(all->databases, (all->count + 1) * sizeof *larger);
	if (larger == NULL) {
		file->pMethods = NULL;
		return SQLITE_NOMEM;
	}
	all->databases = larger;
	int rc = engine_open(vfs, name, file, flags, given);
	if (files->count > 0) {
		unsigned place = place_of(all, name, strlen(name));
		memmove(&larger[place + 1], &larger[place], (all->count++ - place) * sizeof *larger);
		larger[place] = files->databases[0];
	}
	sqlite3_free(files->databases);
	return rc;
}

static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *given)
{
	if (name == NULL) { /* a temporary file, on the disk */
		file->pMethods = NULL;
		return has_descriptors_left() ? engine_open(vfs, name, file, flags, given) : MEMBER_TOO_MANY_FILES;
	}
	struct vfs_files *files = vfs->pAppData;
	pthread_mutex_lock(&list);
	struct vfs_files all = narrow(files, name);
	int rc = files->count > 0 ? engine_open(vfs, name, file, flags, given) : open_new(vfs, &all, name, file, flags, given);
	widen(files, &all);
	pthread_mutex_unlock(&list);
	return rc;
}

static int has_file(sqlite3_vfs *vfs, const char *name, int flags, int *out)
{
	pthread_mutex_lock(&list);
	struct vfs_files all = narrow(vfs->pAppData, name);
	int rc = engine_access(vfs, name, flags, out);
	widen(vfs->pAppData, &all);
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
