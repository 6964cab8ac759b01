/* Lets clients connect while the write-ahead log has more than 32 MB.
 *
 * SQLite keeps an index of the log, in parts for 4096 pages each. A new connection asks for the newest part
 * first, but libdqlite 1.18 aborts unless it was asked for the earlier parts before. The log grows so long
 * when a client keeps a read transaction open, because it cannot be emptied then.
 *
 * This can go when libdqlite gives SQLite each part of the index that it asks for: tests/member/test_log_index.py
 * passes without it.
 */
#include "member.h"

#include <pthread.h>
#include <sqlite3.h>

/* libdqlite's functions, which all members of a process share, and its table with map_in_order() in it. */
static int (*engine_open)(sqlite3_vfs *, const char *, sqlite3_file *, int, int *);
static int (*engine_map)(sqlite3_file *, int, int, int, void volatile **);
static sqlite3_io_methods methods;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* Ask libdqlite for all earlier parts, then for the wanted one. */
static int map_in_order(sqlite3_file *file, int part, int size, int extends, void volatile **out)
{
	for (int earlier = 0; earlier < part; earlier++) {
		int rc = engine_map(file, earlier, size, extends, out);
		if (rc != SQLITE_OK || *out == NULL) {
			return rc;
		}
	}
	return engine_map(file, part, size, extends, out);
}

static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *given)
{
	int rc = engine_open(vfs, name, file, flags, given);
	if (rc == SQLITE_OK && flags & SQLITE_OPEN_MAIN_DB) {
		pthread_mutex_lock(&lock);
		if (engine_map == NULL) {
			methods = *file->pMethods;
			engine_map = methods.xShmMap;
			methods.xShmMap = map_in_order;
			guard_index(&methods);
			guard_writing(&methods);
			guard_closing(&methods);
		}
		pthread_mutex_unlock(&lock);
		file->pMethods = &methods;
	}
	return rc;
}

int __wrap_sqlite3_vfs_register(sqlite3_vfs *vfs, int is_default)
{
	if (is_members(vfs->zName)) {
		pthread_mutex_lock(&lock);
		guard_names(vfs);
		engine_open = vfs->xOpen;
		pthread_mutex_unlock(&lock);
		vfs->xOpen = open_file;
	}
	return sqlite3_vfs_register(vfs, is_default);
}

/* libdqlite calls this when the member has stopped. */
int __wrap_sqlite3_vfs_unregister(sqlite3_vfs *vfs)
{
	forget_about();
	forget_appliers();
	forget_measuring();
	forget_copies();
	forget_age();
	return sqlite3_vfs_unregister(vfs);
}
