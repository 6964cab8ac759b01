/* Keeps the compiled statements of a connection, because programs send the same texts again and again.
 *
 * libdqlite compiles each text anew. Compiling takes longer than running for most statements of an ORM.
 * SQLite compiles a kept statement again by itself if the schema has changed.
 *
 * The cache begins small, and grows whenever a text comes again that it has evicted. So a program with many statements gets room
 * for them, and one that writes its values into the text does not fill the memory.
 */
#include "engine.h"
#include "parking.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
	MOST_KEPT = 64,          /* statements of one connection, before its cache grows */
	MOST_SIZE = 2 << 20,     /* bytes of these, compiled: those of INSERTs with many rows have 500 KB each */
	MAX_GROWN_SIZE = 16 << 20, /* the same, after it has grown */
	MOST_KEPT_BY_ALL = 128 << 20, /* bytes, of the whole member */
	MAX_GROWTH_OF_ALL = 64 << 20, /* beyond that, so that grown caches take nothing from other connections */
	MOST_LENGTH = 16384,     /* bytes of a text */
	WORTH_MEASURING = 5,     /* uses */
	MOST_QUICK_MS = 2,       /* of compiling: SQLite may compile a statement again whenever it runs */
	MOST_PREPARED = 10000,   /* statements of a connection that PREPARE requests have made */
	MOST_NAMES = 30000,      /* bytes; each part of a result repeats them */
	MOST_SHORT_MS = 8,       /* of a write: one that takes longer, as on large rows, has to prove itself again */
};

/* A statement that libdqlite uses, or that is kept. The newest is the first of a connection's list. */
struct statement {
	struct statement *next;
	sqlite3_stmt *handle;
	size_t length; /* of its text; 0 if it is not to be kept */
	int size;      /* bytes, compiled */
	bool is_heavy; /* it was slow to compile, or has a long text */
	struct tables tables; /* that it may write */
	uint64_t inserts_into;
	bool changes_old_rows;
	unsigned actions;
	unsigned work;
	enum pace pace;
	int schema; /* for which `pace` was measured; 0: it was not */
	bool is_kept;
	bool is_prepared; /* by a PREPARE request */
	int uses;         /* counted up to WORTH_MEASURING */
};

static atomic_int kept, grown; /* bytes of the whole member: in the caches without their growth, and that growth */

/* Add bytes to the content of a cache, and to its growth. */
static void account(struct statement_cache *cache, int size, int extra_size)
{
	int before = MAX(cache->size - cache->extra_size, 0);
	cache->size += size;
	cache->extra_size += extra_size;
	atomic_fetch_add(&kept, MAX(cache->size - cache->extra_size, 0) - before);
	atomic_fetch_add(&grown, extra_size);
}

static void finalize(struct statement *s)
{
	sqlite3_finalize(s->handle);
	free(s);
}

/* Remove the statement after `*place` from the list. */
static struct statement *take(struct connection *c, struct statement **place)
{
	struct statement *s = *place;
	*place = s->next;
	if (s->is_kept) {
		s->is_kept = false;
		c->run->cache.count--;
		account(&c->run->cache, -s->size, 0);
	}
	return s;
}

static void put_first(struct connection *c, struct statement *s)
{
	s->next = c->run->cache.first;
	c->run->cache.first = s;
}

static struct statement **find(struct connection *c, sqlite3_stmt *handle)
{
	struct statement **place = &c->run->cache.first;
	while (*place != NULL && (*place)->handle != handle) {
		place = &(*place)->next;
	}
	return place;
}

static sqlite3_stmt *reuse(struct connection *c, const char *sql, size_t length)
{
	for (struct statement **place = &c->run->cache.first; *place != NULL; place = &(*place)->next) {
		struct statement *s = *place;
		if (s->is_kept && s->length == length && memcmp(sqlite3_sql(s->handle), sql, length) == 0) {
			put_first(c, take(c, place));
			s->uses = MIN(s->uses + 1, WORTH_MEASURING);
			return s->handle;
		}
	}
	return NULL;
}

static unsigned checksum_of(const struct statement *s)
{
	return member_checksum(sqlite3_sql(s->handle), s->length);
}

/* Make room for a newly compiled statement, if the cache had it before. A small member needs its memory for those that run. */
static void grow_for(struct statement_cache *cache, const struct statement *s)
{
	bool has_room = MOST_KEPT + cache->extra_count < MAX_CACHED_STATEMENTS && MOST_SIZE + cache->extra_size + s->size <= MAX_GROWN_SIZE;
	if (s->length == 0 || !has_room || atomic_load(&grown) + s->size > MIN(MAX_GROWTH_OF_ALL, memory_for_statements() / 8)) {
		return;
	}
	unsigned checksum = checksum_of(s);
	for (unsigned i = 0; i < MIN(cache->evictions, MAX_CACHED_STATEMENTS); i++) {
		if (cache->evicted[i] == checksum) {
			cache->extra_count++;
			account(cache, 0, s->size);
			return;
		}
	}
}

static bool is_overfull(const struct statement_cache *cache)
{
	return cache->count > MOST_KEPT + cache->extra_count || cache->size > MOST_SIZE + cache->extra_size ||
	       atomic_load(&kept) > MOST_KEPT_BY_ALL;
}

/* Keep `s`, and evict the statements that were not used for longest; in the end `s` itself. */
static void keep(struct connection *c, struct statement *s)
{
	struct statement_cache *cache = &c->run->cache;
	s->is_kept = true;
	cache->count++;
	account(cache, s->size, 0);
	put_first(c, s);
	while (cache->count > 0 && is_overfull(cache)) {
		struct statement **oldest = &cache->first;
		for (struct statement **place = &cache->first->next; *place != NULL; place = &(*place)->next) {
			oldest = (*place)->is_kept ? place : oldest;
		}
		cache->evicted[cache->evictions++ % MAX_CACHED_STATEMENTS] = checksum_of(*oldest);
		finalize(take(c, oldest));
	}
}

unsigned statement_actions(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s == NULL ? ACTION_OTHER : s->actions;
}

uint64_t insert_target(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s != NULL && (s->actions & (ACTION_INSERT | ACTION_OTHER)) == ACTION_INSERT ? s->inserts_into : 0;
}

bool may_change_old_rows(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	/* SQLite compiles it again by itself after a change of the schema, which may have added a foreign key. */
	return s == NULL || s->changes_old_rows || sqlite3_stmt_status(handle, SQLITE_STMTSTATUS_REPREPARE, 0) > 0;
}

/* Called after each step of a write. One that has changed no row does not count: else a worker that looks for a job, in a transaction
 * that also writes something else, would wake itself.
 */
void note_tables(struct connection *c, sqlite3_stmt *handle, bool has_changed_rows)
{
	struct statement *s = *find(c, handle);
	if (s == NULL) {
		memset(&c->commit->written, 0xff, sizeof c->commit->written);
		return;
	}
	add_tables(&s->tables, &c->commit->compiled); /* the step may have compiled it again, with a new trigger */
	if (has_changed_rows) {
		add_tables(&c->commit->written, &s->tables);
	}
}

void note_duration(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = c->run->may_write && now_ms() - c->run->resumed_at > MOST_SHORT_MS ? *find(c, handle) : NULL;
	if (s != NULL) {
		s->uses = 0;
	}
}

void forget_paces(struct connection *c)
{
	for (struct statement *s = c->run->cache.first; s != NULL; s = s->next) {
		s->schema = 0;
	}
}

bool is_large(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s != NULL && s->size > MOST_SIZE;
}

bool is_prepared_statement(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s == NULL || s->is_prepared;
}

bool ends_transaction(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s != NULL && s->work == WORK_TRANSACTION;
}

bool reads_tables(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	return s != NULL && (s->work & WORK_TABLES) != 0;
}

void note_schema_change(struct connection *c, sqlite3_stmt *handle)
{
	bool changes = (statement_actions(c, handle) & ACTION_OTHER) != 0 && !sqlite3_stmt_readonly(handle);
	if (changes || c->run->has_changed_schema) { /* after a rollback, SQLite reads the schema again */
		forget_paces(c);
	}
	c->run->has_changed_schema = (c->run->has_changed_schema || changes) && !sqlite3_get_autocommit(c->db);
}

/* The measuring connection does not see what this one has added for itself. */
static bool is_measurable(struct connection *c, struct statement *s)
{
	return s != NULL && !s->is_heavy && s->uses >= WORTH_MEASURING && !c->run->has_temporary && !c->run->has_changed_schema;
}

enum pace statement_pace(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	int now = schema_number();
	if (s != NULL && !s->is_heavy && !c->run->has_changed_schema) {
		if (s->work == WORK_TRANSACTION) {
			return ENDS_TRANSACTION;
		}
		if (s->work == WORK_CONSTANTS) { /* it can make a large value of small ones */
			return LOOPS;
		}
	}
	if (!is_measurable(c, s)) {
		return LONG;
	}
	if (s->schema != now) {
		prepare_to_measure(c);
	}
	/* If the schema has changed, SQLite reads it again for the next statement. */
	return s->schema == now && c->run->schema == now ? s->pace : LONG;
}

void measure_statement(struct connection *c, sqlite3_stmt *handle)
{
	struct statement *s = *find(c, handle);
	if (sqlite3_txn_state(c->db, "main") != SQLITE_TXN_READ) { /* else it sees the schema of its first read */
		c->run->schema = schema_number();
	}
	if (is_measurable(c, s) && s->schema != c->run->schema) {
		enum pace pace = measure_pace(c, handle);
		if (pace != UNKNOWN) {
			s->pace = pace;
			s->schema = c->run->schema;
		}
	}
}

void finalize_statements(struct connection *c)
{
	sqlite3_finalize(c->run->placeholder);
	c->run->placeholder = NULL;
	for (struct statement **place = &c->run->cache.first; *place != NULL;) {
		if ((*place)->is_kept) {
			finalize(take(c, place));
		} else {
			place = &(*place)->next;
		}
	}
}

/* libdqlite sends the names of the columns with each part of a result. Longer ones would leave no space for rows. */
bool has_long_names(struct connection *c, sqlite3_stmt *handle)
{
	size_t size = 0;
	for (int i = 0; i < sqlite3_column_count(handle); i++) {
		size += strlen(column_name(handle, i)) + 8;
	}
	if (size > MOST_NAMES) {
		refuse(c, SQLITE_TOOBIG, "the column names of the result have more than %d bytes in total", MOST_NAMES);
	}
	return size > MOST_NAMES;
}

/* Forget the statements that libdqlite still uses. It ends them after the connection. */
void free_statements(struct connection *c)
{
	forget_dropped(c);
	while (c->run->cache.first != NULL) {
		free(take(c, &c->run->cache.first));
	}
	account(&c->run->cache, 0, -c->run->cache.extra_size);
}

sqlite3_stmt *kept_statement(struct connection *c, const char *sql, const char **tail)
{
	size_t length = strnlen(sql, MOST_LENGTH + 1);
	sqlite3_stmt *handle = c->run->has_settings ? reuse(c, sql, length) : NULL;
	if (handle != NULL) {
		*tail = rest_of_text(c, sql + length);
	}
	return handle;
}

static int compile(struct connection *c, const char *sql, sqlite3_stmt **out, const char **end)
{
	if (is_too_deep(c, sql)) {
		return SQLITE_ERROR;
	}
	c->run->actions = c->run->work = 0;
	c->run->inserts_into = 0;
	c->run->changes_old_rows = false;
	c->commit->compiled = (struct tables){ 0 };
	c->run->searches = 0;
	c->run->is_privileged = false;
	c->run->instead[0] = '\0';
	int rc = sqlite3_prepare_v2(c->db, sql, -1, out, end);
	if (rc == SQLITE_OK && c->run->instead[0] != '\0') {
		sqlite3_finalize(*out);
		rc = sqlite3_prepare_v2(c->db, c->run->instead, -1, out, NULL);
	}
	if (rc == SQLITE_OK && (c->run->actions & ACTION_OPTIMIZE) != 0) {
		rc = compile_optimize(c, out);
	}
	/* SQLite does not tell the authorizer of ANALYZE sqlite_schema, which loads statistics that were written by hand. */
	if (sqlite3_strnicmp(skip_blanks(sql), "ANALYZE", strlen("ANALYZE")) == 0) {
		c->run->actions |= ACTION_OTHER | ACTION_WRITE | ACTION_ANALYZE;
	}
	if (rc == SQLITE_TOOBIG) {
		keep_error(c);
	}
	/* SQLite goes on without some of the memory that it asks for. */
	if (rc == SQLITE_OK && (c->code != 0 || has_long_names(c, *out))) {
		sqlite3_finalize(*out);
		*out = NULL;
		rc = SQLITE_ERROR;
	}
	return rc;
}

/* A virtual table that connects during the compiling, as for a trigger, may be the first to notice that another client has changed
 * the schema. SQLite then reads the new one halfway, and misses a table that is there. A second attempt begins with that schema.
 */
static int compile_with_retry(struct connection *c, const char *sql, sqlite3_stmt **out, const char **end)
{
	static const char missing[] = "no such table";
	int rc = compile(c, sql, out, end);
	bool is_missing = rc == SQLITE_ERROR && c->code == 0 && strncmp(sqlite3_errmsg(c->db), missing, sizeof missing - 1) == 0;
	return is_missing ? compile(c, sql, out, end) : rc;
}

static bool may_prepare(struct connection *c)
{
	if (c->run->prepared_count >= MOST_PREPARED) {
		refuse(c, SQLITE_NOMEM, "the connection has %d prepared statements, which is the limit: finalize some", MOST_PREPARED);
	}
	return c->code == 0 && may_hold_more(c);
}

/* `change`: 1 or -1. */
static void count_prepared(struct connection *c, struct statement *s, int change)
{
	s->is_prepared = change > 0;
	c->run->prepared_count += change;
	c->run->prepared += change * s->size;
}

int compile_statement(struct connection *c, const char *sql, sqlite3_stmt **out, const char **tail)
{
	bool is_prepared = c->run->compiling.sql != NULL && c->run->compiling.work == NULL;
	*out = is_prepared ? NULL : kept_statement(c, sql, tail);
	if (*out != NULL) {
		return SQLITE_OK;
	}
	const char *end = "";
	c->run->is_compiling = true;
	int rc = is_prepared && !may_prepare(c) ? SQLITE_NOMEM : set_up(c);
	long long begun = worked_ms();
	rc = rc != SQLITE_OK ? rc : compile_with_retry(c, sql, out, &end);
	c->run->is_compiling = false;
	if (rc != SQLITE_OK && c->replay != NULL) {
		parking_callbacks.note_compile_error(c);
	}
	*tail = rest_of_text(c, rc == SQLITE_OK ? end : "");
	struct statement *s = rc == SQLITE_OK && *out != NULL ? calloc(1, sizeof *s) : NULL;
	if (s != NULL) {
		size_t length = (size_t)(end - sql);
		s->handle = *out;
		/* A virtual table that has connected meanwhile may have compiled writes of its own. */
		s->actions = only_reads(*out) ? c->run->actions & ~ACTIONS_ON_ROWS : c->run->actions;
		s->tables = c->commit->compiled;
		s->inserts_into = c->run->inserts_into;
		s->changes_old_rows = c->run->changes_old_rows;
		s->work = c->run->work;
		s->size = sqlite3_stmt_status(*out, SQLITE_STMTSTATUS_MEMUSED, 0);
		s->is_heavy = length > MOST_LENGTH || worked_ms() - begun > MOST_QUICK_MS;
		/* SQLite asks the authorizer nothing about DROP TRIGGER IF EXISTS without that trigger. What it compiles
		 * then only reads, so it must not be used when there is one.
		 */
		bool is_known = (c->run->actions | c->run->work) != 0;
		s->length = is_known && !c->run->is_privileged && *end == '\0' && length <= MOST_LENGTH && s->size <= MOST_SIZE ? length : 0;
		grow_for(&c->run->cache, s);
		put_first(c, s);
	}
	if (s != NULL && is_prepared) {
		count_prepared(c, s, 1);
	}
	return rc;
}

int __wrap_sqlite3_finalize(sqlite3_stmt *handle)
{
	struct connection *c = handle == NULL ? NULL : connection_of(sqlite3_db_handle(handle));
	struct statement **place = c == NULL ? NULL : find(c, handle);
	if (c != NULL) {
		c->run->handle = NULL; /* SQLite may call check_progress() while it compiles the next one */
	}
	if (place == NULL || *place == NULL) {
		return sqlite3_finalize(handle);
	}
	struct statement *s = take(c, place);
	if (s->is_prepared) {
		count_prepared(c, s, -1);
	}
	if (s->length == 0 || s->actions & ACTION_OTHER) {
		finalize(s);
		return SQLITE_OK;
	}
	sqlite3_reset(handle);
	sqlite3_clear_bindings(handle);
	keep(c, s);
	return SQLITE_OK;
}
