/* Gathers the statistics of the query planner, and gets them to all connections.
 *
 * A connection reads sqlite_stat1 only with the schema. So whatever gathers statistics also raises the schema's version, which SQLite
 * compares before each statement anyway, on every member and in every release.
 *
 * SQLite's own PRAGMA optimize takes the write lock even to list what it would do, may read whole tables, and looks only at those that
 * its connection has queried, which a new leader cannot know. So the PRAGMA is carried out here, by the same rule of thumb.
 */
#include "statements.h"

#include <stdio.h>
#include <stdlib.h>

enum {
	DEBUG_ONLY = 0x1, ANALYZES = 0x2, ALL_TABLES = 0x10000, DEFAULT_MASK = 0xfffe, /* of the PRAGMA */
	ALL_SCHEMAS = -1, MAIN = 0, TEMP = 1,
	MOST_ROWS = 2000, /* of an index that are looked at, as in SQLite */
	MOST_MS = 1000,   /* after which no further table is begun; the next PRAGMA goes on */
	MOST_DEPTH = 20,  /* of a b-tree, as in SQLite */
};

/* What libdqlite gets for the PRAGMA. It asks for a turn as the writer, and is never stepped. */
#define PLACEHOLDER "/* PRAGMA optimize(%u), schema %d */ BEGIN IMMEDIATE"

/* The tables of a schema whose statistics are missing, or off by a factor of 10. Two estimates have to say so: one alone can be that
 * wrong if rows differ in length, and each PRAGMA would write again. `script` gathers the statistics. ANALYZE counts all rows of a table
 * that has no complete index, so a large one gets an estimate instead.
 *
 * The arguments: the schema, three times; its statistics; whether to take tables without indexes; and how many rows may be counted.
 */
#define IS_NEAR "BETWEEN known / 10.0 AND 10 * max(known, 1)"
#define STALE_TABLES \
	"SELECT * FROM (WITH place(db) AS (SELECT %Q)," \
	" objects AS MATERIALIZED (SELECT type, name, rootpage FROM \"%w\".sqlite_schema WHERE rootpage > 0)," \
	" tables AS (SELECT name, rootpage FROM objects WHERE type = 'table' AND name NOT GLOB 'sqlite_*')," \
	" trees(tbl, idx, partial, root) AS (SELECT name, NULL, NULL, rootpage FROM tables UNION ALL" \
	"  SELECT t.name, coalesce(i.name, t.name), l.partial, coalesce(i.rootpage, t.rootpage)" \
	"  FROM place, tables t, pragma_index_list(t.name, db) l LEFT JOIN objects i ON i.name = l.name)," \
	" sizes AS MATERIALIZED (SELECT db, t.*, dqlite_tree_size(%Q, root, 0) AS size, CAST(s.stat AS INTEGER) AS known" \
	"  FROM place, trees t LEFT JOIN %s s ON s.tbl = t.tbl AND s.idx IS t.idx)," \
	" judged AS (SELECT *, CASE WHEN known IS NULL THEN size > 0 WHEN size " IS_NEAR " THEN 0" \
	"  ELSE dqlite_tree_size(db, root, 1) NOT " IS_NEAR " END AS is_stale FROM sizes)," \
	" grouped AS (SELECT db, tbl, max(size) AS size, max(partial IS 0) AS has_index," \
	"  format('ANALYZE \"%%w\".\"%%w\"', db, tbl) AS shown," \
	"  group_concat(iif(partial, format('ANALYZE \"%%w\".\"%%w\";', db, idx), NULL), '') AS of_partial FROM judged GROUP BY tbl" \
	"  HAVING max(is_stale AND idx NOTNULL) OR (max(is_stale) AND NOT has_index AND (%d OR count(idx) OR count(known))))" \
	" SELECT db, tbl, size, shown, iif(has_index OR size <= %d, shown," \
	"  format('ANALYZE \"%%w\".sqlite_schema; DELETE FROM \"%%w\".sqlite_stat1 WHERE tbl = %%Q;" \
	"   INSERT INTO \"%%w\".sqlite_stat1 VALUES (%%Q, NULL, ''%%d''); %%s ANALYZE \"%%w\".sqlite_schema'," \
	"   db, db, tbl, db, tbl, size, of_partial, db)) AS script FROM grouped)"

/* A script that analyzes those of a list of tables that have no statistics. */
#define ANALYZE_MISSING \
	"SELECT group_concat(format('ANALYZE main.\"%%w\"', name), ';') FROM (SELECT name FROM main.sqlite_schema" \
	" WHERE type = 'table' AND name IN (%s) EXCEPT SELECT tbl FROM main.sqlite_stat1)"

/* --- which tables need statistics ----------------------------------------------------------------- */

/* Multiply `*size` by what a page of a b-tree has below it. Return its first child, or its middle one; 0 if it has none. */
static uint32_t descend(const unsigned char *page, uint32_t length, bool is_middle, double *size)
{
	enum { LEAF = 0x08, COUNT = 3, CELLS = 12 }; /* a flag, and the offsets of numbers with two bytes: see SQLite's file format */
	bool is_leaf = (page[0] & LEAF) != 0;
	uint32_t count = get_number(page + COUNT) >> 16, place = CELLS + (is_middle ? count / 2 * 2 : 0);
	uint32_t cell = is_leaf || place + 4 > length ? length : get_number(page + place) >> 16;
	*size *= count + !is_leaf;
	return cell + 4 > length ? 0 : get_number(page + cell);
}

static void finalize_pages(void *pages)
{
	sqlite3_finalize(pages);
}

/* Compiling takes longer than the descent, so the statement is kept while the schema is a constant of the query. */
void tree_size(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	sqlite3 *db = sqlite3_context_db_handle(context);
	sqlite3_stmt *kept = sqlite3_get_auxdata(context, 0), *pages = kept;
	uint32_t number = (uint32_t)sqlite3_value_int64(values[1]);
	bool is_middle = sqlite3_value_int(values[2]) != 0;
	double size = 1;
	int rc = kept != NULL ? SQLITE_OK : sqlite3_prepare_v2(db, "SELECT data FROM sqlite_dbpage(?) WHERE pgno = ?", -1, &pages, NULL);
	rc = rc != SQLITE_OK ? rc : sqlite3_bind_value(pages, 1, values[0]);
	for (int depth = 0; rc == SQLITE_OK && number != 0 && depth < MOST_DEPTH; depth++) {
		sqlite3_bind_int64(pages, 2, number);
		const unsigned char *page = sqlite3_step(pages) == SQLITE_ROW ? sqlite3_column_blob(pages, 0) : NULL;
		number = page == NULL ? 0 : descend(page, (uint32_t)sqlite3_column_bytes(pages, 0), is_middle, &size);
		rc = sqlite3_reset(pages);
	}
	if (kept == NULL) {
		sqlite3_set_auxdata(context, 0, pages, finalize_pages);
	}
	if (rc == SQLITE_OK) {
		sqlite3_result_double(context, size);
	} else {
		sqlite3_result_error_code(context, rc);
	}
}

static bool has_statistics(struct connection *c, const char *schema)
{
	return sqlite3_table_column_metadata(c->db, schema, "sqlite_stat1", NULL, NULL, NULL, NULL, NULL, NULL) == SQLITE_OK;
}

/* A SELECT of `columns` for the tables that need statistics, the largest first; NULL without memory. */
static char *select_stale(struct connection *c, struct optimize asked, const char *columns)
{
	sqlite3_str *sql = sqlite3_str_new(NULL);
	const char *schema, *separator = "";
	sqlite3_str_appendf(sql, "SELECT %s FROM (", columns);
	for (int i = 0; (schema = sqlite3_db_name(c->db, i)) != NULL; i++) {
		if (asked.schema == ALL_SCHEMAS ? i != TEMP : i == asked.schema) {
			char *known = has_statistics(c, schema) ? sqlite3_mprintf("\"%w\".sqlite_stat1", schema)
								: sqlite3_mprintf("(SELECT NULL AS tbl, NULL AS idx, NULL AS stat)");
			sqlite3_str_appendf(sql, "%s" STALE_TABLES, separator, schema, schema, schema, known,
					    (asked.mask & ALL_TABLES) != 0, MOST_ROWS);
			sqlite3_free(known);
			separator = " UNION ALL ";
		}
	}
	sqlite3_str_appendall(sql, ") ORDER BY size DESC, tbl");
	return sqlite3_str_finish(sql);
}

/* `*cells`: as sqlite3_get_table() gives them, with the schema and the script of each table. */
static int list_stale(struct connection *c, struct optimize asked, char ***cells, int *count)
{
	int rc = notice_schema(c);
	char *sql = rc == SQLITE_OK ? select_stale(c, asked, "db, script") : NULL;
	rc = rc != SQLITE_OK ? rc : sql == NULL ? SQLITE_NOMEM : sqlite3_get_table(c->db, sql, cells, count, NULL, NULL);
	sqlite3_free(sql);
	return rc;
}

/* --- gathering them ------------------------------------------------------------------------------- */

/* Run a query, and take its first value, which the caller frees with sqlite3_free(). */
static int query_text(struct connection *c, const char *sql, char **value)
{
	char **cells = NULL;
	int count = 0, rc = sql == NULL ? SQLITE_NOMEM : sqlite3_get_table(c->db, sql, &cells, &count, NULL, NULL);
	*value = count > 0 ? sqlite3_mprintf("%s", cells[1]) : NULL;
	sqlite3_free_table(cells);
	return rc == SQLITE_OK && *value == NULL ? SQLITE_NOMEM : rc;
}

static int set_pragma(struct connection *c, const char *schema, const char *name, int value)
{
	char *sql = sqlite3_mprintf("PRAGMA \"%w\".%s = %d", schema, name, value);
	int rc = sql == NULL ? SQLITE_NOMEM : sqlite3_exec(c->db, sql, NULL, NULL, NULL);
	sqlite3_free(sql);
	return rc;
}

static int get_pragma(struct connection *c, const char *schema, const char *name, int *value)
{
	char *text, *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", schema, name);
	int rc = query_text(c, sql, &text);
	*value = rc == SQLITE_OK ? atoi(text) : 0;
	sqlite3_free(text);
	sqlite3_free(sql);
	return rc;
}

/* A connection that reads its schema again opens its virtual tables anew. Full-text tables keep the changes of a transaction in memory,
 * where the new ones would not see them, and would damage the index. At a savepoint they write them.
 */
static int flush_virtual_tables(struct connection *c)
{
	sqlite3_int64 rowid = sqlite3_last_insert_rowid(c->db);
	int rc = sqlite3_exec(c->db, "SAVEPOINT dqlite_flush; RELEASE dqlite_flush", NULL, NULL, NULL);
	sqlite3_set_last_insert_rowid(c->db, rowid);
	return rc;
}

/* Clients cannot do this: both the authorizer and SQLite's defensive mode keep them from it. */
static int raise_version(struct connection *c, const char *schema)
{
	int version = 0, rc = flush_virtual_tables(c);
	rc = rc != SQLITE_OK ? rc : get_pragma(c, schema, "schema_version", &version);
	c->run->is_set_up = true;
	sqlite3_db_config(c->db, SQLITE_DBCONFIG_DEFENSIVE, 0, NULL);
	rc = rc != SQLITE_OK ? rc : set_pragma(c, schema, "schema_version", (int)((unsigned)version + 1));
	sqlite3_db_config(c->db, SQLITE_DBCONFIG_DEFENSIVE, 1, NULL);
	c->run->is_set_up = false;
	return rc;
}

/* Run the scripts of list_stale(). Nothing happens if the transaction cannot write: it is read-only, or has read older rows. */
static int run_scripts(struct connection *c, char **cells, int count)
{
	long long until = now_ms() + MOST_MS;
	const char *raised = "";
	int rc = SQLITE_OK;
	for (int i = 1; i <= count && rc == SQLITE_OK && (i == 1 || now_ms() < until); i++) {
		const char *schema = cells[2 * i], *script = cells[2 * i + 1];
		rc = strcmp(schema, raised) == 0 ? SQLITE_OK : raise_version(c, schema);
		rc = rc != SQLITE_OK ? rc : sqlite3_exec(c->db, script, NULL, NULL, NULL);
		raised = schema;
	}
	return (rc & 0xff) == SQLITE_BUSY || (rc & 0xff) == SQLITE_READONLY ? SQLITE_OK : rc;
}

/* Let the statement fail with the reason, unless `rc` is SQLITE_OK. */
static void explain_failure(struct connection *c, int rc)
{
	if (rc != SQLITE_OK) {
		refuse(c, rc, "statistics cannot be gathered: %s", sqlite3_errcode(c->db) == SQLITE_OK ? sqlite3_errstr(rc) : sqlite3_errmsg(c->db));
	}
}

static int analyze_stale(struct connection *c, struct optimize asked)
{
	char **cells = NULL;
	int count = 0, limit = 0, rc = list_stale(c, asked, &cells, &count);
	bool has_work = rc == SQLITE_OK && count > 0 && (rc = get_pragma(c, "main", "analysis_limit", &limit)) == SQLITE_OK;
	if (has_work) {
		sqlite3_int64 rowid = sqlite3_last_insert_rowid(c->db);
		rc = set_pragma(c, "main", "analysis_limit", limit > 0 && limit < MOST_ROWS ? limit : MOST_ROWS);
		rc = rc != SQLITE_OK ? rc : run_scripts(c, cells, count);
		sqlite3_set_last_insert_rowid(c->db, rowid);
	}
	explain_failure(c, rc);
	if (has_work) {
		set_pragma(c, "main", "analysis_limit", limit);
	}
	sqlite3_free_table(cells);
	return rc;
}

/* --- PRAGMA optimize ------------------------------------------------------------------------------ */

/* As SQLite reads it: 0 for what is no number of 32 bits. */
static unsigned mask_of(const char *value)
{
	long long mask = strtoll(value, NULL, sqlite3_strnicmp(value, "0x", 2) == 0 ? 16 : 10);
	return mask < INT32_MIN || mask > INT32_MAX ? 0 : (unsigned)mask;
}

int authorize_optimize(struct connection *c, const char *value, const char *schema)
{
	if (c->leader == NULL) { /* SQLite's own table pragma_optimize asks */
		refuse(c, MEMBER_FOR_LEADER, "pragma_optimize is for the leader, not for a read of this member's copy");
		return SQLITE_DENY;
	}
	struct optimize asked = { value == NULL ? DEFAULT_MASK : mask_of(value), schema == NULL ? ALL_SCHEMAS : MAIN };
	while (schema != NULL && sqlite3_db_name(c->db, asked.schema + 1) != NULL &&
	       sqlite3_stricmp(schema, sqlite3_db_name(c->db, asked.schema)) != 0) {
		asked.schema++;
	}
	if (asked.schema != TEMP && (asked.mask & ANALYZES) != 0) {
		c->run->actions |= ACTION_OPTIMIZE;
		c->run->optimize = asked;
	}
	return SQLITE_IGNORE;
}

/* Compile `sql`, which is NULL without memory, and free it. */
static int compile_text(struct connection *c, char *sql, sqlite3_stmt **statement)
{
	int rc = sql == NULL ? SQLITE_NOMEM : sqlite3_prepare_v2(c->db, sql, -1, statement, NULL);
	sqlite3_free(sql);
	return rc;
}

static char *select_shown(struct connection *c, struct optimize asked)
{
	return select_stale(c, asked, "shown AS optimize");
}

int compile_list(struct connection *c, const char *mask, sqlite3_stmt **statement)
{
	struct optimize asked = { mask_of(mask), ALL_SCHEMAS };
	bool lists = (asked.mask & DEBUG_ONLY) != 0 && (asked.mask & ANALYZES) != 0;
	return lists ? compile_text(c, select_shown(c, asked), statement) : SQLITE_OK;
}

int compile_optimize(struct connection *c, sqlite3_stmt **statement)
{
	struct optimize asked = c->run->optimize;
	bool only_lists = (asked.mask & DEBUG_ONLY) != 0;
	if (sqlite3_stmt_isexplain(*statement)) {
		c->run->actions = ACTION_OTHER;
		return SQLITE_OK;
	}
	sqlite3_finalize(*statement);
	*statement = NULL;
	int rc = only_lists ? notice_schema(c) : SQLITE_OK;
	if (rc == SQLITE_OK) {
		rc = compile_text(c, only_lists ? select_shown(c, asked) : sqlite3_mprintf(PLACEHOLDER, asked.mask, asked.schema), statement);
	}
	c->run->actions = only_lists ? ACTION_OTHER : ACTION_OTHER | ACTION_WRITE | ACTION_OPTIMIZE;
	c->run->work = WORK_ROWS;
	return rc;
}

static struct optimize asked_by(sqlite3_stmt *statement)
{
	struct optimize asked = { DEFAULT_MASK, ALL_SCHEMAS };
	sscanf(sqlite3_sql(statement), PLACEHOLDER, &asked.mask, &asked.schema);
	return asked;
}

bool is_optimized(struct connection *c, sqlite3_stmt *statement)
{
	char **cells = NULL;
	int count = 0, rc = list_stale(c, asked_by(statement), &cells, &count);
	sqlite3_free_table(cells);
	return rc == SQLITE_OK && count == 0;
}

/* --- tables that are rebuilt ---------------------------------------------------------------------- */

void forget_dropped(struct connection *c)
{
	sqlite3_free(c->run->dropped.analyzed);
	c->run->dropped = (struct dropped){ 0 };
}

/* Run ANALYZE on those of `tables` that have no statistics now. Samples could give other plans than the table had, and the migration
 * has read all rows anyway. It has also raised the version of the schema.
 */
static int analyze_again(struct connection *c, const char *tables)
{
	sqlite3_int64 rowid = sqlite3_last_insert_rowid(c->db);
	char *script = NULL, *sql = sqlite3_mprintf(ANALYZE_MISSING, tables);
	int rc = query_text(c, sql, &script);
	rc = rc != SQLITE_OK ? rc : sqlite3_exec(c->db, script, NULL, NULL, NULL);
	explain_failure(c, rc);
	sqlite3_set_last_insert_rowid(c->db, rowid);
	sqlite3_free(script);
	sqlite3_free(sql);
	return rc;
}

/* DROP TABLE deletes statistics, and a migration then gives the table's name to its new copy. */
static int keep_for_rebuilt(struct connection *c, unsigned actions)
{
	struct dropped *dropped = &c->run->dropped;
	int rc = SQLITE_OK;
	if ((actions & ACTION_DROP) != 0 && dropped->analyzed == NULL && sqlite3_txn_state(c->db, "main") == SQLITE_TXN_WRITE &&
	    has_statistics(c, "main")) {
		rc = query_text(c, "SELECT group_concat(DISTINCT quote(tbl)) FROM main.sqlite_stat1", &dropped->analyzed);
	}
	dropped->is_followed_by_alter |= (actions & ACTION_ALTER) != 0 && dropped->analyzed != NULL;
	if ((actions & ACTION_COMMIT) != 0 && dropped->is_followed_by_alter && has_statistics(c, "main")) {
		rc = analyze_again(c, dropped->analyzed);
	}
	return rc;
}

int step_with_statistics(struct connection *c, sqlite3_stmt *statement)
{
	unsigned actions = c->run->does;
	if ((actions & ACTION_OPTIMIZE) != 0) {
		int rc = c->run->is_out_of_turn ? SQLITE_OK : analyze_stale(c, asked_by(statement));
		return rc == SQLITE_OK ? SQLITE_DONE : rc;
	}
	int rc = keep_for_rebuilt(c, actions);
	rc = rc != SQLITE_OK ? rc : statement_callbacks.step(c, statement);
	if (rc == SQLITE_DONE && (actions & ACTION_ANALYZE) != 0 && sqlite3_txn_state(c->db, "main") == SQLITE_TXN_WRITE) {
		int raised = raise_version(c, "main");
		return raised == SQLITE_OK ? rc : raised;
	}
	return rc;
}
