/* Knows which databases exist, and frees those that do not.
 *
 * libdqlite removes a database by a transaction with one page, whose header gives the size 0: a tombstone. It frees the
 * database when the last connection is closed, unless a checkpoint came first. It also keeps each name that a client has
 * opened, with a file descriptor. So this file closes the connections, and frees what is left.
 *
 * All of this happens in the thread of the event loop.
 */
#include "engine.h"
#include "member.h"

#include <malloc.h>
#include <stdlib.h>
#include <sys/socket.h>

/* Offsets in the first page of a database (sqlite.org/fileformat2.html, 1.3 and 1.6). */
enum { PAGES = 28, COOKIE = 40, USER_VERSION = 60, APPLICATION_ID = 68, TREE = 100, CELLS_BEGIN = 105 };

enum {
	PAGE = 4096,        /* libdqlite's databases have no other */
	TABLE_LEAF = 0x0d,  /* a type of pages */
	WORTH_RETURNING = 2048, /* pages that were freed, from which on the system gets their memory back */
	BUCKETS = 16384,
	MOST_AT_ONCE = 200  /* databases that are freed in one tick, 0.1 ms each */
};

struct database {
	struct database *before, *next; /* in the list of all */
	struct database *next_in_bucket;
	struct database *next_unsettled;
	long long number; /* higher than those before it */
	bool is_unsettled;
	struct db *db;    /* libdqlite's record; it may be freed if `pages` is 0 */
	uint32_t pages;   /* 0 with a tombstone */
	uint32_t freed;   /* pages that it had before its tombstone */
	bool exists;      /* something was written to it, and it was not removed since */
	bool is_replaced; /* connections may be open that know a schema which it had before */
	bool is_restored; /* by the snapshot that is being read */
	char name[];
};

static struct registry *registry;
static struct database *all, *last; /* in the order in which this member met them */
static struct database *buckets[BUCKETS];
static struct database *unsettled; /* those that do not exist, or were replaced: free_databases() looks at no others */
static long held, existing;
static long long last_number;
static int (*restore)(struct raft_fsm *fsm, struct raft_buffer *content);

/* Return where a name's bucket has it, or the bucket's end. */
static struct database **find(const char *name)
{
	uint32_t hash = 2166136261U; /* FNV-1a */
	for (const char *c = name; *c != '\0'; c++) {
		hash = (hash ^ (unsigned char)*c) * 16777619U;
	}
	struct database **place = &buckets[hash % BUCKETS];
	while (*place != NULL && strcmp((*place)->name, name) != 0) {
		place = &(*place)->next_in_bucket;
	}
	return place;
}

static void unsettle(struct database *d)
{
	if (!d->is_unsettled) {
		d->is_unsettled = true;
		d->next_unsettled = unsettled;
		unsettled = d;
	}
}

static void set_exists(struct database *d, bool exists)
{
	existing += exists - d->exists;
	d->exists = exists;
	if (!exists) {
		unsettle(d);
	}
}

static struct database *add(const char *name)
{
	struct database *d = calloc(1, sizeof *d + strlen(name) + 1);
	if (d != NULL) {
		strcpy(d->name, name);
		d->pages = 1;
		d->number = ++last_number;
		d->before = last;
		*(last != NULL ? &last->next : &all) = d;
		*find(name) = last = d;
		held++;
		unsettle(d);
	}
	return d;
}

/* The caller takes it off the list of the unsettled ones. */
static void forget(struct database *d)
{
	*(d->before != NULL ? &d->before->next : &all) = d->next;
	*(d->next != NULL ? &d->next->before : &last) = d->before;
	*find(d->name) = d->next_in_bucket;
	held--;
	existing -= d->exists;
	free(d);
}

/* Let libdqlite create its record in an empty registry, where it has nothing to search, and move it to the real one. */
static int create(const char *name, struct db **db)
{
	struct registry empty = { registry->config, { &empty.dbs, &empty.dbs }, 0 };
	int rc = registry__get_or_create(&empty, name, db);
	if (rc == 0) {
		queue_insert_tail(&registry->dbs, empty.dbs.next);
		registry->size++;
	}
	return rc;
}

/* libdqlite would compare the name with all others, for each connection and each transaction. */
int __wrap_registry__get_or_create(struct registry *r, const char *name, struct db **db)
{
	struct database *d = *find(name);
	registry = r;
	if (d == NULL && (d = add(name)) == NULL) {
		return RAFT_NOMEM;
	}
	int rc = d->pages == 0 ? registry__get_or_create(r, name, &d->db) : d->db == NULL ? create(name, &d->db) : 0;
	*db = d->db;
	return rc;
}

struct db *find_database(const char *name)
{
	struct database *d = *find(name);
	return d == NULL ? NULL : d->pages == 0 ? registry__get(registry, name) : d->db;
}

sqlite3_int64 database_size(const char *name)
{
	struct database *d = *find(name);
	return d != NULL && d->exists ? (sqlite3_int64)d->pages * PAGE : 0;
}

static bool is_in_use(const struct database *d)
{
	return d->exists || (d->pages != 0 && d->db != NULL && d->db->leaders > 0);
}

bool is_database_in_use(const char *name)
{
	struct database *d = *find(name);
	return d != NULL && is_in_use(d);
}

long used_databases(void)
{
	long count = existing - is_database_in_use(MEMBERS_DATABASE);
	for (struct database *d = unsettled; d != NULL; d = d->next_unsettled) {
		count += !d->exists && is_in_use(d);
	}
	return count;
}

long held_databases(void)
{
	return held;
}

void each_database(long long after, bool (*visit)(const char *name, long long number, void *arg), void *arg)
{
	for (struct database *d = all; d != NULL; d = d->next) {
		if (d->exists && d->number > after && visit(d->name, d->number, arg)) {
			return;
		}
	}
}

void forget_databases(void)
{
	unsettled = NULL;
	while (all != NULL) {
		forget(all);
	}
}

/* --- what happens to them ------------------------------------------------------------------------- */

static uint32_t number_at(const void *page, int offset)
{
	const unsigned char *at = (const unsigned char *)page + offset;
	return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

bool is_tombstone(const void *first_page)
{
	return number_at(first_page, PAGES) == 0;
}

/* Whether a database with this first page differs from a new one. */
static bool has_content(const void *first)
{
	bool is_marked = number_at(first, COOKIE) || number_at(first, USER_VERSION) || number_at(first, APPLICATION_ID);
	return number_at(first, PAGES) > 1 || (!is_tombstone(first) && is_marked);
}

static bool is_client_of(const struct connection *c, const char *name)
{
	return c->leader != NULL && strcmp(c->leader->db->filename, name) == 0;
}

static bool end_if(struct connection *c, void *name)
{
	if (is_client_of(c, name) && !atomic_exchange(&c->is_removed, true)) {
		atomic_store(&c->ends, ENDED_BY_ENGINE);
	}
	return false;
}

/* A new database of the same name counts the changes of its schema from 0 again. A connection that was kept open would not
 * notice that it has other tables.
 */
static void note_replaced(struct database *d)
{
	d->is_replaced = true;
	unsettle(d);
	forget_copy(d->name);
}

static void note_first_page(struct database *d, const void *first)
{
	if (is_tombstone(first)) {
		note_removal(d->pages);
		d->freed += d->pages;
		note_replaced(d);
		each_connection(end_if, d->name);
	}
	d->pages = number_at(first, PAGES);
	set_exists(d, has_content(first));
}

void note_transaction(sqlite3 *db, const struct vfsTransaction *transaction)
{
	for (uint32_t i = 0; i < transaction->n_pages; i++) {
		struct database *d = transaction->page_numbers[i] == 1 ? *find(sqlite3_db_filename(db, "main")) : NULL;
		if (d != NULL) {
			note_first_page(d, transaction->pages[i]);
			if (d->pages == 0) {
				drop_applier();
			}
		}
	}
}

void note_restored(sqlite3 *db, const struct vfsSnapshot *snapshot)
{
	struct database *d = *find(sqlite3_db_filename(db, "main"));
	if (d != NULL) {
		d->is_restored = true;
		note_replaced(d);
		note_first_page(d, snapshot->pages[0]);
	}
}

/* --- freeing them --------------------------------------------------------------------------------- */

static void make_tombstone(unsigned char *page, const void *first)
{
	memset(page, 0, PAGE);
	memcpy(page, first, TREE);
	memset(page + PAGES, 0, COOKIE - PAGES); /* the size, and the list of free pages */
	memset(page + USER_VERSION, 0, sizeof(uint32_t));
	memset(page + APPLICATION_ID, 0, sizeof(uint32_t));
	page[TREE] = TABLE_LEAF;
	page[CELLS_BEGIN] = PAGE >> 8;
}

/* Apply a tombstone at this member alone, so that libdqlite frees the database. No client may have it open.
 *
 * The first page has the last word, unless the database `is_obsolete`: a mistake in our list must not cost data.
 */
static void discard(struct database *d, struct db *db, bool is_obsolete)
{
	unsigned char page[PAGE];
	struct vfsTransaction tombstone = { 1, (uint64_t[]){ 1 }, (void *[]){ page } };
	struct vfsSnapshot snapshot;
	sqlite3 *connection = NULL;
	forget_copy(d->name);
	forget_applier(db);
	/* That may have been the last connection. */
	if (registry__get(registry, d->name) == NULL || db__open(db, &connection) != SQLITE_OK) {
		return;
	}
	if (__wrap_VfsAcquireSnapshot(connection, &snapshot) == SQLITE_OK) {
		bool is_needed = snapshot.page_count == 0 || (!is_obsolete && (snapshot.page_count > 1 || has_content(snapshot.pages[0])));
		if (!is_needed) {
			make_tombstone(page, snapshot.pages[0]);
		}
		VfsReleaseSnapshot(connection, &snapshot);
		if (!is_needed && apply_pages(connection, &tombstone) == SQLITE_OK) {
			d->freed += d->pages;
			d->pages = 0;
			set_exists(d, false);
		}
	}
	sqlite3_close(connection);
}

/* libdqlite keeps the databases that a leader's snapshot does not have. They were removed while this member was away. */
static int restore_all(struct raft_fsm *fsm, struct raft_buffer *content)
{
	for (struct database *d = all; d != NULL; d = d->next) {
		d->is_restored = false;
	}
	int rc = restore(fsm, content);
	for (struct database *d = all; rc == 0 && d != NULL; d = d->next) {
		if (d->exists && !d->is_restored) {
			note_replaced(d);
			discard(d, d->db, true);
		}
	}
	return rc;
}

void note_restores(struct raft_fsm *fsm)
{
	restore = fsm->restore;
	fsm->restore = restore_all;
}

static bool find_idle(struct connection *c, void *found)
{
	if (!atomic_load(&c->is_removed) || c->is_closing) {
		return false;
	}
	if (c->leader->pending > 0) {
		if (atomic_load(&c->waits)) { /* for a client that may never read the rest of its result */
			shutdown(c->socket, SHUT_RDWR);
		}
		return false;
	}
	*(struct connection **)found = c;
	return true;
}

/* Close what clients had open when their database was removed, as libdqlite does when it loses its leadership. */
static void close_clients(void)
{
	for (;;) {
		struct connection *c = NULL;
		each_connection(find_idle, &c);
		if (c == NULL) {
			return;
		}
		c->is_closing = true;
		gateway__close_leader(c->leader->data);
	}
}

/* Free a database that does not exist, unless it is in use; return whether it is gone. */
static bool free_unused(struct database *d)
{
	struct db *db = find_database(d->name);
	if (db != NULL && (db->leaders > 0 || is_copy_held(d->name))) {
		return false;
	}
	/* The connection for measuring may be the last one. */
	if (db != NULL && stop_measuring(d->name) && (db = registry__get(registry, d->name)) != NULL) {
		discard(d, db, false);
	}
	return registry__get(registry, d->name) == NULL;
}

void free_databases(void)
{
	unsigned long long freed = 0;
	int count = 0;
	close_clients();
	for (struct database **place = &unsettled, *d; count < MOST_AT_ONCE && (d = *place) != NULL;) {
		d->is_replaced = d->is_replaced && !stop_measuring(d->name);
		if (d->exists ? d->is_replaced : !free_unused(d)) {
			place = &d->next_unsettled;
			continue;
		}
		*place = d->next_unsettled;
		d->is_unsettled = false;
		if (!d->exists) {
			count++;
			freed += d->freed;
			forget(d);
		}
	}
	if (freed >= WORTH_RETURNING) {
		malloc_trim(0);
	}
}

static bool disconnect_if(struct connection *c, void *name)
{
	if (is_client_of(c, name)) {
		shutdown(c->socket, SHUT_RDWR);
	}
	return false;
}

void disconnect_clients(const char *name)
{
	each_connection(disconnect_if, (void *)name);
}
