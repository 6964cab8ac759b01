/* Shows SQLite a database as this member has it.
 *
 * SQLite sees an ordinary file without a log, whose pages are those of libdqlite's snapshot. Nothing here can write.
 * libdqlite changes its databases only in the thread of the event loop, so nothing changes under a short read there. A long
 * one in another thread holds the snapshot: libdqlite adds to the log meanwhile, but leaves these pages as they are.
 */
#include "engine.h"
#include "member.h"

#include <stdlib.h>

enum { MOST_COPIES = 16, LARGEST_PAGE = 65536 };

/* Offsets in the header of a database file (sqlite.org/fileformat2.html, 1.3). */
enum { VERSIONS = 18, CHANGES = 24, PAGES = 28, VALID_FOR = 92 };

struct copy {
	struct copy *next; /* the one used last is the first */
	char *name;
	sqlite3 *engine;   /* libdqlite's database */
	sqlite3 *reader;   /* reads `snapshot` */
	struct vfsSnapshot snapshot;
	unsigned char first[LARGEST_PAGE]; /* the first page, with a header for an ordinary file */
};

struct file {
	sqlite3_file base;
	struct copy *copy;
};

static struct copy *copies;
static struct copy *held; /* for other threads */
static _Thread_local struct copy *opening;
static sqlite3_vfs pages_vfs = { .zName = "dqlite-pages" };

/* Counts what libdqlite has changed in any database. SQLite keeps pages and the schema until this number changes. */
static uint32_t changes;

int __wrap_VfsApply(sqlite3 *conn, const struct vfsTransaction *transaction)
{
	changes++;
	int rc = apply_pages(conn, transaction);
	note_pages(conn, transaction);
	if (rc == SQLITE_OK) {
		note_transaction(conn, transaction);
	}
	return rc;
}

int __wrap_VfsRestore(sqlite3 *conn, const struct vfsSnapshot *snapshot)
{
	changes++;
	note_pages(conn, NULL);
	end_long_reads(); /* it frees the pages */
	hold_first_reads(true);
	int rc = VfsRestore(conn, snapshot);
	hold_first_reads(false);
	if (rc == SQLITE_OK) {
		note_restored(conn, snapshot);
	}
	return rc;
}

static void put_number(unsigned char *out, uint32_t number)
{
	for (int i = 0; i < 4; i++) {
		out[i] = (unsigned char)(number >> (24 - 8 * i));
	}
}

static int read_page(sqlite3_file *file, void *out, int amount, sqlite3_int64 offset)
{
	struct copy *copy = ((struct file *)file)->copy;
	size_t size = copy->snapshot.page_size;
	/* Some steps of SQLite's machine, such as count(*), read all pages of a table. */
	if (copy->reader != NULL && check_progress(connection_of(copy->reader))) {
		return SQLITE_IOERR_READ;
	}
	size_t index = (size_t)offset / size, start = (size_t)offset % size;
	if (index >= copy->snapshot.page_count || start + (size_t)amount > size) {
		memset(out, 0, (size_t)amount);
		return SQLITE_IOERR_SHORT_READ;
	}
	const unsigned char *page = index == 0 ? copy->first : copy->snapshot.pages[index];
	memcpy(out, page + start, (size_t)amount);
	return SQLITE_OK;
}

static int get_size(sqlite3_file *file, sqlite3_int64 *size)
{
	struct vfsSnapshot *snapshot = &((struct file *)file)->copy->snapshot;
	*size = (sqlite3_int64)(snapshot->page_count * snapshot->page_size);
	return SQLITE_OK;
}

static int close_file(sqlite3_file *f) { (void)f; return SQLITE_OK; }
static int write_page(sqlite3_file *f, const void *b, int n, sqlite3_int64 o) { (void)f, (void)b, (void)n, (void)o; return SQLITE_READONLY; }
static int truncate_file(sqlite3_file *f, sqlite3_int64 n) { (void)f, (void)n; return SQLITE_READONLY; }
static int sync_file(sqlite3_file *f, int flags) { (void)f, (void)flags; return SQLITE_OK; }
static int lock_file(sqlite3_file *f, int level) { (void)f; return level <= SQLITE_LOCK_SHARED ? SQLITE_OK : SQLITE_READONLY; }
static int unlock_file(sqlite3_file *f, int level) { (void)f, (void)level; return SQLITE_OK; }
static int check_lock(sqlite3_file *f, int *out) { (void)f; *out = 0; return SQLITE_OK; }
static int control_file(sqlite3_file *f, int op, void *arg) { (void)f, (void)op, (void)arg; return SQLITE_NOTFOUND; }
static int get_sector_size(sqlite3_file *f) { (void)f; return 4096; }
static int get_traits(sqlite3_file *f) { (void)f; return 0; }

static const sqlite3_io_methods methods = {
	1, close_file, read_page, write_page, truncate_file, sync_file, get_size, lock_file, unlock_file,
	check_lock, control_file, get_sector_size, get_traits,
};

/* SQLite also opens temporary files, for a large sort. */
static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *given)
{
	if (!(flags & SQLITE_OPEN_MAIN_DB)) {
		sqlite3_vfs *system = vfs->pAppData;
		file->pMethods = NULL;
		return has_descriptors_left() ? system->xOpen(system, name, file, flags, given) : MEMBER_TOO_MANY_FILES;
	}
	file->pMethods = &methods;
	((struct file *)file)->copy = opening;
	return SQLITE_OK;
}

/* There is neither a journal nor a log. */
static int has_file(sqlite3_vfs *vfs, const char *name, int flags, int *out)
{
	(void)vfs, (void)name, (void)flags;
	*out = 0;
	return SQLITE_OK;
}

static int keep_name(sqlite3_vfs *vfs, const char *name, int size, char *out)
{
	(void)vfs;
	sqlite3_snprintf(size, out, "%s", name);
	return SQLITE_OK;
}

static void register_pages(void)
{
	if (pages_vfs.pAppData == NULL) {
		sqlite3_vfs *system = sqlite3_vfs_find("unix");
		const char *name = pages_vfs.zName;
		pages_vfs = *system;
		pages_vfs.pNext = NULL;
		pages_vfs.zName = name;
		pages_vfs.pAppData = system;
		pages_vfs.xOpen = open_file;
		pages_vfs.xAccess = has_file;
		pages_vfs.xFullPathname = keep_name;
		sqlite3_vfs_register(&pages_vfs, 0);
	}
}

static void forget(struct copy *copy)
{
	if (copy->reader != NULL) {
		__wrap_sqlite3_close_v2(copy->reader);
	}
	sqlite3_close(copy->engine);
	free(copy->name);
	free(copy);
}

static void forget_first(void)
{
	struct copy *copy = copies;
	copies = copy->next;
	forget(copy);
}

void forget_copies(void)
{
	while (copies != NULL) {
		forget_first();
	}
}

void forget_copy(const char *name)
{
	for (struct copy **place = &copies; *place != NULL; place = &(*place)->next) {
		struct copy *copy = *place;
		if (strcmp(copy->name, name) == 0) {
			*place = copy->next;
			forget(copy);
			return;
		}
	}
}

/* Return the database's copy as the first of the list, a new one if there is none. */
static struct copy *find(const char *name)
{
	int count = 1;
	struct copy **place = &copies;
	while (*place != NULL && strcmp((*place)->name, name) != 0) {
		if (++count > MOST_COPIES && (*place)->next == NULL) {
			break; /* the one that was not used for longest gives way */
		}
		place = &(*place)->next;
	}
	struct copy *copy = *place;
	if (copy != NULL) {
		*place = copy->next;
		if (strcmp(copy->name, name) != 0) {
			forget(copy);
			copy = NULL;
		}
	}
	if (copy == NULL) {
		copy = calloc(1, sizeof *copy);
		if (copy == NULL || (copy->name = strdup(name)) == NULL) {
			free(copy);
			return NULL;
		}
	}
	copy->next = copies;
	copies = copy;
	return copy;
}

/* libdqlite's file system has a name of its own in each member. */
static const char *engine_vfs(void)
{
	sqlite3_vfs *vfs = sqlite3_vfs_find(NULL);
	while (vfs != NULL && (vfs == &pages_vfs || !is_members(vfs->zName))) {
		vfs = vfs->pNext;
	}
	return vfs == NULL ? NULL : vfs->zName;
}

static bool is_database(const struct vfsSnapshot *snapshot)
{
	return snapshot->page_count > 0 && snapshot->page_size <= LARGEST_PAGE &&
	       memcmp(snapshot->pages[0], "SQLite format 3", 16) == 0 && !is_tombstone(snapshot->pages[0]);
}

static void make_header(struct copy *copy)
{
	memcpy(copy->first, copy->snapshot.pages[0], copy->snapshot.page_size);
	copy->first[VERSIONS] = copy->first[VERSIONS + 1] = 1;
	put_number(copy->first + CHANGES, changes);
	put_number(copy->first + PAGES, (uint32_t)copy->snapshot.page_count);
	put_number(copy->first + VALID_FOR, changes);
}

/* Hold the present pages. */
static int hold(struct copy *copy)
{
	int rc = SQLITE_OK;
	if (copy->engine == NULL) {
		rc = __wrap_sqlite3_open_v2(copy->name, &copy->engine, SQLITE_OPEN_READWRITE, engine_vfs());
	}
	if (rc == SQLITE_OK) {
		rc = __wrap_VfsAcquireSnapshot(copy->engine, &copy->snapshot);
	}
	if (rc == SQLITE_OK && !is_database(&copy->snapshot)) {
		end_look(copy);
		rc = SQLITE_NOTADB;
	}
	if (rc == SQLITE_OK) {
		make_header(copy);
	}
	return rc;
}

int begin_look(const char *name, struct copy **out, sqlite3 **db)
{
	struct copy *copy = find(name);
	if (copy == NULL) {
		return SQLITE_NOMEM;
	}
	int rc = hold(copy);
	if (rc == SQLITE_OK && copy->reader == NULL) {
		register_pages();
		opening = copy;
		rc = open_reader(name, &copy->reader, pages_vfs.zName);
		if (rc != SQLITE_OK) {
			end_look(copy);
		}
	}
	if (rc != SQLITE_OK) {
		forget_first(); /* a connection that failed to open cannot be used by the next read */
		return rc;
	}
	*out = copy;
	*db = copy->reader;
	return SQLITE_OK;
}

int hold_copy(const char *name, struct copy **out)
{
	struct copy *copy = calloc(1, sizeof *copy);
	if (copy == NULL || (copy->name = strdup(name)) == NULL) {
		free(copy);
		return SQLITE_NOMEM;
	}
	int rc = hold(copy);
	if (rc != SQLITE_OK) {
		forget(copy);
		return rc;
	}
	register_pages();
	copy->next = held;
	*out = held = copy;
	return SQLITE_OK;
}

int open_copy(struct copy *copy, int socket, sqlite3 **db)
{
	opening = copy;
	int rc = open_long_reader(copy->name, &copy->reader, pages_vfs.zName, socket);
	*db = copy->reader;
	return rc;
}

bool is_copy_held(const char *name)
{
	struct copy *copy = held;
	while (copy != NULL && strcmp(copy->name, name) != 0) {
		copy = copy->next;
	}
	return copy != NULL;
}

void drop_copy(struct copy *copy)
{
	struct copy **place = &held;
	while (*place != copy) {
		place = &(*place)->next;
	}
	*place = copy->next;
	end_look(copy);
	forget(copy);
}

void end_look(struct copy *copy)
{
	VfsReleaseSnapshot(copy->engine, &copy->snapshot);
}
