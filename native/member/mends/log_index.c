/* Lets clients connect, also thousands of them, while the write-ahead log has more than 32 MB.
 *
 * SQLite keeps an index of the log, in parts for 4096 pages each. A new connection asks for the newest part
 * first, but libdqlite 1.18 aborts unless it was asked for the earlier parts before. The log grows so long
 * when a client keeps a read transaction open, because it cannot be emptied then.
 *
 * libdqlite maps each part by itself for each connection, and aborts in a COMMIT when the system grants no more mappings
 * (vm.max_map_count). So the parts are put side by side, where the system takes many for one, and readers are refused
 * before the last mappings are taken.
 *
 * This can go when libdqlite gives SQLite each part of the index that it asks for, without a mapping for each:
 * tests/member/test_log_index.py passes without it.
 */
#include "binding.h"
#include "engine.h"
#include "member.h"

#include <limits.h>
#include <pthread.h>
#include <sqlite3.h>
#include <sys/mman.h>

enum {
	PART = 32768,  /* bytes */
	SINGLES = 2,   /* first parts, which most connections do with */
	TOGETHER = 64  /* later ones, which lie side by side: the index of 1 GB */
};

/* libdqlite's functions, which all members of a process share, and its table with map_in_order() in it. */
static int (*engine_open)(sqlite3_vfs *, const char *, sqlite3_file *, int, int *);
static int (*engine_map)(sqlite3_file *, int, int, int, void volatile **);
static int (*engine_unmap)(sqlite3_file *, int);
static sqlite3_io_methods methods;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* What is known about a connection's mappings; it stands behind libdqlite's structure of the file. */
struct index {
	int parts;    /* that libdqlite was asked for */
	int mappings; /* of the system, at most */
	char *room;   /* addresses that are reserved for the next parts */
	size_t left;  /* bytes there */
};
static size_t engine_size;
static _Thread_local struct index *placing; /* whose next part is being mapped */
static atomic_long mappings, most_mappings = LONG_MAX;

void member_limit_mappings(long count)
{
	atomic_store(&most_mappings, count);
}

long member_mappings(void)
{
	return atomic_load(&mappings);
}

static struct index *index_of(sqlite3_file *file)
{
	return (struct index *)((char *)file + engine_size);
}

void *__wrap_mmap(void *address, size_t size, int protection, int flags, int file, off_t offset)
{
	struct index *index = placing;
	if (index == NULL) {
		return mmap(address, size, protection, flags, file, offset);
	}
	bool is_single = offset < SINGLES * PART;
	if (is_single || index->left == 0) {
		int more = is_single ? 1 : 2; /* the parts, and the rest of their room */
		index->mappings += more;
		atomic_fetch_add(&mappings, more);
	}
	if (is_single) {
		return mmap(address, size, protection, flags, file, offset);
	}
	if (index->left == 0) {
		index->room = mmap(NULL, TOGETHER * PART, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
		if (index->room == MAP_FAILED) {
			return MAP_FAILED;
		}
		index->left = TOGETHER * PART;
	}
	void *part = mmap(index->room, size, protection, flags | MAP_FIXED, file, offset);
	if (part != MAP_FAILED) {
		index->room += size;
		index->left -= size;
	}
	return part;
}

/* Ask libdqlite for all earlier parts, then for the wanted one. */
static int map_in_order(sqlite3_file *file, int part, int size, int extends, void volatile **out)
{
	struct index *index = index_of(file);
	for (; index->parts <= part; index->parts++) {
		/* A connection that has a room goes on in it, and one that makes the log longer has to. */
		if (index->left == 0 && !extends && atomic_load(&mappings) >= atomic_load(&most_mappings)) {
			return SQLITE_IOERR_SHMMAP;
		}
		placing = index;
		int rc = engine_map(file, index->parts, size, extends, out);
		placing = NULL;
		if (rc != SQLITE_OK || *out == NULL) {
			return rc;
		}
	}
	return engine_map(file, part, size, extends, out);
}

static int unmap(sqlite3_file *file, int deletes)
{
	struct index *index = index_of(file);
	if (index->left > 0) {
		munmap(index->room, index->left);
	}
	atomic_fetch_sub(&mappings, index->mappings);
	*index = (struct index){ 0 };
	return engine_unmap(file, deletes);
}

/* libdqlite's files refuse this, and SQLite reads the schema before it lets a connection do without: see connection.c. */
static int sync_nothing(sqlite3_file *file, int flags)
{
	(void)file, (void)flags;
	return SQLITE_OK;
}

static void guard_log(sqlite3_file *file)
{
	static sqlite3_io_methods of_logs;
	pthread_mutex_lock(&lock);
	if (of_logs.xSync == NULL) {
		of_logs = *file->pMethods;
		of_logs.xSync = sync_nothing;
		guard_size(&of_logs);
	}
	pthread_mutex_unlock(&lock);
	file->pMethods = &of_logs;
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
			engine_unmap = methods.xShmUnmap;
			methods.xShmUnmap = unmap;
			methods.xSync = sync_nothing;
			guard_index(&methods);
			guard_writing(&methods);
			guard_closing(&methods);
		}
		pthread_mutex_unlock(&lock);
		file->pMethods = &methods;
		*index_of(file) = (struct index){ 0 };
	} else if (rc == SQLITE_OK && flags & SQLITE_OPEN_WAL) {
		guard_log(file);
	}
	return rc;
}

int __wrap_sqlite3_vfs_register(sqlite3_vfs *vfs, int is_default)
{
	if (is_members(vfs->zName)) {
		pthread_mutex_lock(&lock);
		guard_names(vfs);
		engine_open = vfs->xOpen;
		engine_size = ((size_t)vfs->szOsFile + 7) / 8 * 8;
		vfs->szOsFile = (int)(engine_size + sizeof(struct index));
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
