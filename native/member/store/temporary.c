/* SQLite's temporary files: sorts, temporary tables, the copy that VACUUM makes, and the journals of statements.
 *
 * They can be as large as a database. SQLite would put them in /var/tmp or /tmp, which may be small, read-only, or memory. Here
 * they go to one folder, by default the data directory. They have no names, so nothing stays after a kill. They leave the
 * space free that the member needs to go on: the statement fails instead.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE /* O_TMPFILE, mkostemp() */
#endif
#include "store.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/statvfs.h>
#include <unistd.h>

enum {
	MIB = 1 << 20,
	LOOK_EVERY = MIB, /* bytes by which a file grows between two looks at the free space */
	LARGE = 4 * MIB,  /* a file that takes long to close */
	SECTOR = 4096,
};

struct temporary {
	sqlite3_file base;
	int descriptor;
	sqlite3_int64 size;
};

/* Set before a node starts. */
static char folder[PATH_MAX];
static long long kept_free;

/* Files that other threads are closing: see close_file(). */
static long closing;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t closed = PTHREAD_COND_INITIALIZER;

static __thread int opened;

int opened_temporary_files(void)
{
	return opened;
}

static void count_closing(long more)
{
	pthread_mutex_lock(&lock);
	closing += more;
	pthread_cond_broadcast(&closed);
	pthread_mutex_unlock(&lock);
}

void await_closing(void)
{
	pthread_mutex_lock(&lock);
	while (closing > 0 && !is_event_loop()) {
		pthread_cond_wait(&closed, &lock);
	}
	pthread_mutex_unlock(&lock);
}

void member_place_temporary(const char *path, long long reserve)
{
	snprintf(folder, sizeof folder, "%s", path);
	kept_free = reserve;
}

/* Give the running statement an error that names the place; return `code`. */
static int fail(int code, const char *reason)
{
	struct connection *c = store_callbacks.running_connection();
	if (c != NULL) {
		refuse(c, code,
		       "%s: the statement needs a temporary file in %.600s on the member, %s; free space there or check the disk,"
		       " or name another folder in the member's environment variable SQLITE_TMPDIR",
		       sqlite3_errstr(code), folder, reason);
	}
	return code;
}

static int fail_by_system(int code)
{
	char reason[120];
	int error = errno;
	snprintf(reason, sizeof reason, "where the system says \"%s\"", strerror(error));
	return fail(error == ENOSPC || error == EDQUOT ? SQLITE_FULL : code, reason);
}

/* If the system does not say, a write will tell. */
static long long free_space(const struct temporary *t)
{
	struct statvfs disk;
	bool is_known = fstatvfs(t->descriptor, &disk) == 0 && disk.f_blocks != 0;
	return is_known ? (long long)disk.f_bavail * (long long)disk.f_frsize : LLONG_MAX;
}

static int check_space(const struct temporary *t)
{
	long long left = free_space(t);
	if (left < kept_free + 2 * LOOK_EVERY) { /* perhaps because of the file of the statement before */
		await_closing();
		left = free_space(t);
	}
	if (left >= kept_free) {
		return SQLITE_OK;
	}
	char reason[120];
	snprintf(reason, sizeof reason, "where %lld MiB are left after writing %lld MiB, and %lld MiB have to stay free", left / MIB,
		 (long long)t->size / MIB, kept_free / MIB);
	return fail(SQLITE_FULL, reason);
}

static int write_file(sqlite3_file *file, const void *data, int size, sqlite3_int64 offset)
{
	struct temporary *t = (struct temporary *)file;
	int rc = (offset + size) / LOOK_EVERY > t->size / LOOK_EVERY ? check_space(t) : SQLITE_OK;
	for (int done = 0; rc == SQLITE_OK && done < size;) {
		ssize_t count = pwrite(t->descriptor, (const char *)data + done, (size_t)(size - done), offset + done);
		if (count > 0) {
			done += (int)count;
			t->size = offset + done > t->size ? offset + done : t->size;
		} else if (count == 0 || errno != EINTR) {
			errno = count == 0 ? ENOSPC : errno;
			rc = fail_by_system(SQLITE_IOERR_WRITE);
		}
	}
	return rc;
}

static int read_file(sqlite3_file *file, void *data, int size, sqlite3_int64 offset)
{
	struct temporary *t = (struct temporary *)file;
	for (int done = 0; done < size;) {
		ssize_t count = pread(t->descriptor, (char *)data + done, (size_t)(size - done), offset + done);
		if (count == 0) {
			memset((char *)data + done, 0, (size_t)(size - done));
			return SQLITE_IOERR_SHORT_READ;
		}
		if (count < 0 && errno != EINTR) {
			return fail_by_system(SQLITE_IOERR_READ);
		}
		done += count < 0 ? 0 : (int)count;
	}
	return SQLITE_OK;
}

static int cut_file(sqlite3_file *file, sqlite3_int64 size)
{
	struct temporary *t = (struct temporary *)file;
	if (ftruncate(t->descriptor, size) != 0) {
		return fail_by_system(SQLITE_IOERR_TRUNCATE);
	}
	t->size = size;
	return SQLITE_OK;
}

static int get_size(sqlite3_file *file, sqlite3_int64 *size)
{
	*size = ((struct temporary *)file)->size;
	return SQLITE_OK;
}

static void *close_descriptor(void *descriptor)
{
	close((int)(intptr_t)descriptor);
	count_closing(-1);
	return NULL;
}

/* The system frees the file's blocks now, for seconds if it is large. The event loop, which closes abandoned connections and
 * cursors, must not wait for that.
 */
static int close_file(sqlite3_file *file)
{
	struct temporary *t = (struct temporary *)file;
	void *descriptor = (void *)(intptr_t)t->descriptor;
	pthread_t thread;
	opened--;
	count_closing(1);
	if (t->size >= LARGE && is_event_loop() && pthread_create(&thread, NULL, close_descriptor, descriptor) == 0) {
		pthread_detach(thread);
	} else {
		close_descriptor(descriptor);
	}
	return SQLITE_OK;
}

/* One connection uses the file, and nobody after a crash: it needs neither locks nor syncs. */
static int do_nothing(sqlite3_file *file, int how)
{
	(void)file, (void)how;
	return SQLITE_OK;
}

static int check_lock(sqlite3_file *file, int *is_locked)
{
	(void)file;
	*is_locked = 0;
	return SQLITE_OK;
}

static int control_file(sqlite3_file *file, int operation, void *argument)
{
	(void)file, (void)operation, (void)argument;
	return SQLITE_NOTFOUND;
}

static int get_sector_size(sqlite3_file *file)
{
	(void)file;
	return SECTOR;
}

static int get_traits(sqlite3_file *file)
{
	(void)file;
	return SQLITE_IOCAP_POWERSAFE_OVERWRITE;
}

static const sqlite3_io_methods methods = {
	.iVersion = 1,
	.xClose = close_file,
	.xRead = read_file,
	.xWrite = write_file,
	.xTruncate = cut_file,
	.xSync = do_nothing,
	.xFileSize = get_size,
	.xLock = do_nothing,
	.xUnlock = do_nothing,
	.xCheckReservedLock = check_lock,
	.xFileControl = control_file,
	.xSectorSize = get_sector_size,
	.xDeviceCharacteristics = get_traits,
};

int open_unnamed(const char *directory)
{
	int descriptor = open(directory, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
	if (descriptor < 0 && (errno == EOPNOTSUPP || errno == EISDIR)) { /* a file system without O_TMPFILE, such as NFS */
		char path[PATH_MAX + 32];
		snprintf(path, sizeof path, "%s/.member-tmp00XXXXXX", directory); /* directory/foreign_files.py knows this name */
		descriptor = mkostemp(path, O_CLOEXEC);
		if (descriptor >= 0) {
			unlink(path);
		}
	}
	return descriptor;
}

int open_temporary(sqlite3_file *file, int flags, int *given)
{
	file->pMethods = NULL;
	if (!has_descriptors_left()) {
		return MEMBER_TOO_MANY_FILES;
	}
	int descriptor = open_unnamed(folder);
	if (descriptor < 0) {
		return errno == EMFILE || errno == ENFILE ? MEMBER_TOO_MANY_FILES : fail_by_system(SQLITE_CANTOPEN);
	}
	*(struct temporary *)file = (struct temporary){ .base = { &methods }, .descriptor = descriptor };
	opened++;
	if (given != NULL) {
		*given = flags;
	}
	return SQLITE_OK;
}

/* --- a temporary file as a database --------------------------------------------------------------- */

static sqlite3_vfs adopting;
static __thread sqlite3_file *adopted;

static int open_adopted(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *given)
{
	(void)vfs;
	if (name == NULL) {
		return open_temporary(file, flags, given);
	}
	file->pMethods = NULL;
	if (adopted == NULL) {
		return SQLITE_CANTOPEN;
	}
	*(struct temporary *)file = *(struct temporary *)adopted;
	adopted->pMethods = NULL;
	adopted = NULL;
	if (given != NULL) {
		*given = flags;
	}
	return SQLITE_OK;
}

static void register_adopting(void)
{
	adopting = *sqlite3_vfs_find(member_vfs());
	adopting.zName = "dqlite temporary";
	adopting.xOpen = open_adopted;
	sqlite3_vfs_register(&adopting, 0);
}

int open_as_database(sqlite3_file *file, sqlite3 **db)
{
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	pthread_once(&once, register_adopting);
	adopted = file;
	int rc = sqlite3_open_v2("temporary", db, SQLITE_OPEN_READWRITE, adopting.zName);
	adopted = NULL;
	return rc;
}
