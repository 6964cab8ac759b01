/* Finds out whether a statement can be replayed, which tables it reads and writes, and what it becomes if the member has to choose its keys.
 *
 * The statement is compiled once more, as an EXPLAIN, while the authorizer tells what it uses. The connection keeps the result until the
 * schema changes. Only threads of the pool do this work.
 */
#include "inside.h"

#define UNSAFE "it uses a function or a virtual table that cannot be replayed"

enum {
	MOST_KEPT = 64,             /* analyses of a connection; both limits grow with its cache of statements */
	MOST_KEPT_BYTES = 128 << 10 /* of their texts */
};

/* What the authorizer has told of a statement. */
static __thread struct {
	bool is_unsafe;
	char *table;        /* into which it inserts */
	bool inserts_again; /* into that table, by a trigger */
	bool is_upsert, counts_changes, names_rowid, reads_virtual;
	names written;      /* all tables */
	names updated;      /* columns of that table, by triggers */
} seen;

const char *text_at(sqlite3_stmt *row, int column)
{
	const char *text = (const char *)sqlite3_column_text(row, column);
	return text == NULL ? "" : text;
}

bool each_row(sqlite3 *db, const char *sql, void (*visit)(sqlite3_stmt *row, void *arg), void *arg)
{
	sqlite3_stmt *query = NULL;
	int rc = sql == NULL ? SQLITE_NOMEM : sqlite3_prepare_v2(db, sql, -1, &query, NULL);
	while ((rc == SQLITE_OK || rc == SQLITE_ROW) && (rc = sqlite3_step(query)) == SQLITE_ROW) {
		visit(query, arg);
	}
	sqlite3_finalize(query);
	return rc == SQLITE_DONE;
}

/* --- functions and tables ------------------------------------------------------------------------- */

/* Those of FTS and R-trees depend on the database alone, although SQLite does not call them deterministic. */
static bool is_for_search(const char *function)
{
	static const char *const all[] = { "bm25", "highlight", "match", "matchinfo", "offsets", "snippet", NULL };
	return is_one_of(function, all) || begins_with(function, "fts5") || begins_with(function, "rtree");
}

static void note_function(sqlite3_stmt *row, void *catalog)
{
	enum { NAME = 0, IS_BUILT_IN = 1, FLAGS = 5 };
	const char *name = text_at(row, NAME);
	bool is_safe = (sqlite3_column_int(row, FLAGS) & SQLITE_DETERMINISTIC) != 0 || is_for_search(name);
	if (!sqlite3_column_int(row, IS_BUILT_IN) && (!is_safe || is_replaced_function(name))) {
		add_name(&((struct catalog *)catalog)->unsafe_functions, name);
	}
}

/* A module may be a table, too. */
static void note_module(sqlite3_stmt *row, void *catalog)
{
	if (!begins_with(text_at(row, 0), "json")) {
		add_name(&((struct catalog *)catalog)->unsafe_tables, text_at(row, 0));
	}
}

/* A trigger that runs before an INSERT would see the key, which it does not if SQLite chooses that. */
static void note_definition(sqlite3_stmt *row, void *known)
{
	struct catalog *catalog = known;
	const char *table = text_at(row, 0), *sql = text_at(row, 1);
	bool is_virtual = begins_with(sql, "CREATE VIRTUAL");
	if (is_virtual) {
		add_name(&catalog->virtual_tables, table);
	}
	if (is_virtual && sqlite3_strlike("% USING fts%", sql, 0) != 0 && sqlite3_strlike("% USING rtree%", sql, 0) != 0) {
		add_name(&catalog->unsafe_tables, table);
	}
	if (is_virtual || (begins_with(sql, "CREATE TRIGGER") && runs_before_insert(sql))) {
		add_name(&catalog->unkeyed_tables, table);
	}
	find_insert_targets(sql, &catalog->trigger_tables);
}

/* Free the list from `*place` on. */
static void free_analyses(struct analysis **place)
{
	for (struct analysis *a; (a = *place) != NULL; sqlite3_free(a)) {
		*place = a->next;
		sqlite3_finalize(a->lookup);
		sqlite3_free(a->rewritten);
		sqlite3_free(a->table);
	}
}

static void forget_tables(struct catalog *catalog)
{
	free_analyses(&catalog->analyses);
	free_names(&catalog->unsafe_tables);
	free_names(&catalog->unkeyed_tables);
	free_names(&catalog->virtual_tables);
	free_names(&catalog->trigger_tables);
	for (struct written_table *t; (t = catalog->written_tables) != NULL; sqlite3_free(t)) {
		catalog->written_tables = t->next;
	}
	catalog->has_tables = false;
}

void free_catalog(struct catalog *catalog)
{
	forget_tables(catalog);
	free_names(&catalog->unsafe_functions);
}

/* No unconfirmed version has another schema (rule 5 of ../replication/README.md). */
uint32_t schema_cookie(struct connection *c)
{
	uint8_t header[HEADER] = { 0 };
	if (c->view->version != NULL) {
		read_page(c->view, 1, 0, HEADER, header, 0);
	} else {
		copy_header(c->view->store, header);
	}
	return get_number(header + SCHEMA_COOKIE);
}

static bool read_catalog(struct connection *c, struct catalog *catalog)
{
	if (!catalog->has_functions) {
		free_names(&catalog->unsafe_functions);
		catalog->has_functions = each_row(c->db, "PRAGMA function_list", note_function, catalog) &&
					 add_key_function(c) == SQLITE_OK;
	}
	if (!catalog->has_functions || notice_schema(c) != SQLITE_OK) {
		return false;
	}
	if (!catalog->has_tables || catalog->cookie != schema_cookie(c)) {
		forget_tables(catalog);
		catalog->cookie = schema_cookie(c);
		catalog->has_tables = each_row(c->db, "PRAGMA module_list", note_module, catalog) &&
				      each_row(c->db, "SELECT tbl_name, sql FROM sqlite_schema WHERE rootpage = 0", note_definition, catalog);
	}
	return catalog->has_tables;
}

/* --- an INSERT ------------------------------------------------------------------------------------ */

struct table {
	struct columns columns;
	const char *key;        /* the column that is the rowid, else "rowid" */
	names unsafe_functions;
	int count;              /* of stored columns */
	bool has_oid, hides_rowid, has_unsafe_default;
};

static void note_column(sqlite3_stmt *row, void *table)
{
	enum { NAME = 1, DEFAULT = 4, IS_HIDDEN = 6 };
	struct table *t = table;
	const char *name = text_at(row, NAME);
	t->has_oid |= sqlite3_stricmp(name, "oid") == 0;
	t->hides_rowid |= sqlite3_stricmp(name, "rowid") == 0 || sqlite3_stricmp(name, "_rowid_") == 0;
	t->has_unsafe_default |= mentions(text_at(row, DEFAULT), t->unsafe_functions); /* the authorizer is not asked about it */
	if (!sqlite3_column_int(row, IS_HIDDEN)) {
		t->columns.key_place = sqlite3_stricmp(name, t->key) == 0 ? t->count : t->columns.key_place;
		add_name(&t->columns.stored, name);
		t->count++;
	}
}

/* Unless the member chooses the keys, the next writer would get the same. */
static void analyze_insert(struct connection *c, struct analysis *a)
{
	struct catalog *catalog = &c->replay->catalog;
	int is_autoincrement = 0;
	bool has_rowid = sqlite3_table_column_metadata(c->db, "main", a->table, "_rowid_", NULL, NULL, NULL, NULL,
						       &is_autoincrement) == SQLITE_OK;
	/* A trigger would take a key that is chosen for a later row. */
	if (has_rowid && !seen.inserts_again && !has_name(catalog->unkeyed_tables, a->table)) {
		a->lookup = compile_lookup(c->db, a->table, is_autoincrement);
	}
	const char *key = a->lookup == NULL ? NULL : sqlite3_column_origin_name(a->lookup, 0);
	struct table t = { .columns.key_place = -1, .key = key, .unsafe_functions = catalog->unsafe_functions };
	char *sql = sqlite3_mprintf("PRAGMA main.table_xinfo(%Q)", a->table);
	bool is_known = each_row(c->db, sql, note_column, &t);
	bool moves_key = key != NULL && (has_name(seen.updated, key) || has_name(seen.updated, "rowid")); /* onto a later row's */
	if (is_known && key != NULL && !t.hides_rowid && !moves_key) {
		add_name(&t.columns.of_key, key);
		add_name(&t.columns.of_key, "rowid");
		add_name(&t.columns.of_key, "_rowid_");
		add_name(&t.columns.of_key, t.has_oid ? key : "oid");
		bool is_whole = sqlite3_str_errcode(t.columns.of_key) == SQLITE_OK && sqlite3_str_errcode(t.columns.stored) == SQLITE_OK;
		a->rewritten = is_whole ? rewrite_insert(a->text, &t.columns) : NULL;
	}
	if (!is_known || t.has_unsafe_default) {
		a->obstacle = UNSAFE;
	} else if (has_rowid && (a->rewritten == NULL || has_name(catalog->trigger_tables, a->table))) {
		a->obstacle = "the keys of one of its INSERTs cannot be reserved";
	}
	/* The client cannot tell whether an upsert has inserted, and has another key for its row. */
	const struct written_table *table = describe_table(c, a->table);
	a->hides_last_key = seen.is_upsert && table != NULL && table->primary_key != 0;
	sqlite3_free(sql);
	free_names(&t.columns.of_key);
	free_names(&t.columns.stored);
}

/* --- any statement -------------------------------------------------------------------------------- */

static void observe(struct connection *c, int action, const char *a, const char *b, const char *trigger)
{
	struct catalog *catalog = &c->replay->catalog;
	if (action == SQLITE_FUNCTION) { /* a replay cannot give changes() the value that it had before the transaction */
		seen.is_unsafe |= has_name(catalog->unsafe_functions, b) || sqlite3_stricmp(b, "changes") == 0 ||
				  sqlite3_stricmp(b, "total_changes") == 0 || sqlite3_stricmp(b, KEY_FUNCTION) == 0;
	} else if (action == SQLITE_READ || action == SQLITE_INSERT || action == SQLITE_UPDATE || action == SQLITE_DELETE) {
		seen.is_unsafe |= has_name(catalog->unsafe_tables, a) || begins_with(a, "pragma_");
	}
	if ((action == SQLITE_INSERT || action == SQLITE_UPDATE || action == SQLITE_DELETE) && !has_name(seen.written, a)) {
		add_name(&seen.written, a);
	}
	seen.is_upsert |= action == SQLITE_UPDATE && trigger == NULL && sqlite3_stricmp(a, seen.table) == 0;
	seen.counts_changes |= action == SQLITE_FUNCTION && sqlite3_stricmp(b, "changes") == 0;
	seen.reads_virtual |= action == SQLITE_READ && trigger == NULL && has_name(catalog->virtual_tables, a);
	seen.names_rowid |= action == SQLITE_READ && sqlite3_stricmp(b, "ROWID") == 0;
	if (action == SQLITE_INSERT && trigger == NULL && seen.table == NULL) {
		seen.table = sqlite3_mprintf("%s", a);
		seen.is_unsafe |= seen.table == NULL;
	} else if (action == SQLITE_INSERT) {
		seen.inserts_again |= sqlite3_stricmp(a, seen.table) == 0;
	} else if (action == SQLITE_UPDATE && trigger != NULL && sqlite3_stricmp(a, seen.table) == 0) {
		add_name(&seen.updated, b);
	}
}

/* The EXPLAIN of a write resets changes(). No footprint tells who inserts into a virtual table. */
static void analyze_footprint(struct connection *c, struct analysis *a, sqlite3_stmt *operations)
{
	struct reads *reads = &a->reads;
	*reads = (struct reads){ .is_incomplete = operations == NULL || seen.counts_changes || seen.reads_virtual, .names_rowid = seen.names_rowid };
	if (!reads->is_incomplete) {
		find_reads(operations, reads);
	}
	const char *written = sqlite3_str_value(seen.written);
	for (int at = 0; at < sqlite3_str_length(seen.written); at += (int)strlen(written + at) + 1) {
		reads->is_incomplete |= describe_table(c, written + at) == NULL;
		if (a->writes.count < MAX_WRITES && strcmp(written + at, TOKEN_TABLE) != 0) {
			a->writes.tables[a->writes.count++] = hash_of_name(written + at);
		}
	}
}

static struct analysis *new_analysis(struct connection *c, const char *text, bool is_read)
{
	struct analysis *a = sqlite3_malloc64(sizeof *a + strlen(text) + 1);
	if (a == NULL) {
		return NULL;
	}
	sqlite3_stmt *trial = NULL;
	memset(&seen, 0, sizeof seen);
	char *explain = sqlite3_mprintf("EXPLAIN %s", skip_blanks(text));
	c->run->observer = observe;
	int rc = explain == NULL ? SQLITE_NOMEM : sqlite3_prepare_v2(c->db, explain, -1, &trial, NULL);
	c->run->observer = NULL;
	*a = (struct analysis){ .obstacle = rc == SQLITE_OK && !seen.is_unsafe ? NULL : UNSAFE, .table = seen.table };
	analyze_footprint(c, a, trial);
	sqlite3_finalize(trial);
	sqlite3_free(explain);
	strcpy(a->text, text);
	if (rc == SQLITE_OK && a->table != NULL && !is_read) { /* an R-tree compiles INSERTs whenever it connects */
		analyze_insert(c, a);
	}
	free_names(&seen.written);
	free_names(&seen.updated);
	if (c->code != 0) { /* it was cancelled, or memory is short */
		free_analyses(&a);
	}
	return a;
}

static void keep_first(struct catalog *catalog, const struct statement_cache *cache, struct analysis *a)
{
	struct analysis **place = &a->next;
	size_t bytes = strlen(a->text), max_bytes = MOST_KEPT_BYTES + (size_t)cache->extra_size;
	int max_count = MOST_KEPT + cache->extra_count;
	a->next = catalog->analyses;
	catalog->analyses = a;
	for (int count = 1; *place != NULL && count < max_count && (bytes += strlen((*place)->text)) <= max_bytes; count++) {
		place = &(*place)->next;
	}
	free_analyses(place);
}

static struct analysis *kept_analysis(struct connection *c, const char *text)
{
	struct catalog *catalog = &c->replay->catalog;
	struct analysis **place = &catalog->analyses;
	while (*place != NULL && strcmp((*place)->text, text) != 0) {
		place = &(*place)->next;
	}
	struct analysis *a = *place;
	if (a == NULL || catalog->cookie != schema_cookie(c)) {
		return NULL;
	}
	*place = a->next;
	a->next = catalog->analyses;
	return catalog->analyses = a;
}

struct analysis *analyze(struct connection *c, sqlite3_stmt *statement)
{
	struct replay_state *r = c->replay;
	const char *text = sqlite3_sql(statement);
	bool lacks_functions = phase_of(c) != IS_ORDINARY && !r->has_own_functions;
	struct analysis *a = lacks_functions ? NULL : kept_analysis(c, text);
	if (a != NULL || is_event_loop() || strlen(text) > MOST_KEPT_BYTES) {
		return a;
	}
	bool is_read = sqlite3_stmt_readonly(statement);
	c->run->is_compiling = true;
	c->view->looks_ahead = !is_read; /* this may begin the transaction's snapshot */
	if (read_catalog(c, &r->catalog) && (!lacks_functions || replace_functions(c) == SQLITE_OK)) {
		a = new_analysis(c, text, is_read);
	}
	c->view->looks_ahead = c->run->is_compiling = false;
	if (a != NULL) {
		keep_first(&r->catalog, &c->run->cache, a);
	}
	return a;
}
