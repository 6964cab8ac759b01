/* Replaces a database by the pages of a SQLite file, in one commit.
 *
 * dqlite_stage() collects them in a temporary file of the client's connection, the stage, and PRAGMA dqlite_check_stage checks that.
 * Neither needs the write lock. PRAGMA dqlite_replace then copies it into the database, as VACUUM does with its own copy. The store,
 * the log and the other members see an ordinary large transaction.
 */
#include "stage.h"

#include "common/rights.h"

#include <stdlib.h>

static const char KEY[] = "dqlite stage";

enum {
	STEPS = 1000,       /* of SQLite's machine between two calls of check_progress() */
	AT_ONCE = 256,      /* pages that are copied between two calls */
	MAX_WRITE = 1 << 20 /* bytes between two looks at the free space */
};

struct stage {
	sqlite3_file *file; /* until the check, which hands it over to `db` */
	sqlite3_int64 size;
	sqlite3 *db;        /* only a stage that has passed the check is kept with it */
};

static void free_stage(void *stage)
{
	struct stage *s = stage;
	sqlite3_close_v2(s->db);
	if (s->file->pMethods != NULL) {
		s->file->pMethods->xClose(s->file);
	}
	free(s);
}

static void drop_stage(struct connection *c)
{
	sqlite3_set_clientdata(c->db, KEY, NULL, NULL);
}

static int begin_stage(struct connection *c)
{
	struct stage *s = calloc(1, sizeof *s + (size_t)sqlite3_vfs_find(c->vfs)->szOsFile);
	if (s == NULL) {
		return SQLITE_NOMEM;
	}
	s->file = (sqlite3_file *)(s + 1);
	int rc = sqlite3_set_clientdata(c->db, KEY, s, free_stage);
	rc = rc != SQLITE_OK ? rc : open_temporary(s->file, 0, NULL);
	if (rc == MEMBER_TOO_MANY_FILES) {
		refuse(c, rc, NO_DESCRIPTOR_FOR("a temporary file"));
	}
	return rc;
}

/* Nothing of a stage that has failed is used. An earlier, more exact refusal stays. */
static int fail(struct connection *c, int rc, const char *what)
{
	refuse(c, rc, "%s: %s", what, sqlite3_errstr(rc));
	drop_stage(c);
	return rc;
}

/* dqlite_stage(offset, pages): add pages to the stage; offset 0 begins a new one. */
static void add_pages(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct connection *c = sqlite3_user_data(context);
	sqlite3_int64 offset = sqlite3_value_int64(values[0]);
	const char *pages = sqlite3_value_blob(values[1]);
	int size = sqlite3_value_bytes(values[1]), rc = offset == 0 ? begin_stage(c) : SQLITE_OK;
	struct stage *s = sqlite3_get_clientdata(c->db, KEY);
	sqlite3_int64 expected = s == NULL || s->db != NULL ? 0 : s->size;
	if (rc == SQLITE_OK && (offset != expected || pages == NULL || size % PAGE != 0 || size > MAX_WRITE)) {
		rc = SQLITE_MISUSE;
		refuse(c, rc, "dqlite_stage() got %d bytes for offset %lld, but needs 1 to %d whole pages for offset %lld", size, offset,
		       MAX_WRITE / PAGE, expected);
	}
	rc = rc != SQLITE_OK ? rc : s->file->pMethods->xWrite(s->file, pages, size, offset);
	if (rc == SQLITE_OK) {
		s->size += size;
	} else {
		fail(c, rc, "the pages cannot be stored");
		sqlite3_result_error(context, c->text, -1);
	}
}

/* dqlite_stage_limits(): a JSON array: whether the caller may stage pages, the bytes that a transaction may change, and the ms that
 * a statement may take, or 0.
 */
static void tell_limits(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	struct connection *c = sqlite3_user_data(context);
	bool may_stage = has_rights(c->identity, rights_for_function("dqlite_stage"));
	char *limits = sqlite3_mprintf("[%s,%lld,%u]", may_stage ? "true" : "false", largest_transaction(), statement_timeout());
	sqlite3_result_text(context, limits, -1, sqlite3_free);
}

int add_stage_functions(struct connection *c)
{
	int flags = SQLITE_UTF8 | SQLITE_DIRECTONLY;
	int rc = sqlite3_create_function(c->db, "dqlite_stage", 2, flags, c, add_pages, NULL, NULL);
	return rc != SQLITE_OK ? rc : sqlite3_create_function(c->db, "dqlite_stage_limits", 0, flags, c, tell_limits, NULL, NULL);
}

/* --- the two PRAGMAs ------------------------------------------------------------------------------ */

/* SQLite compiles a statement that does nothing; step_with_stage() acts when that runs. */
static int note_pragma(struct connection *c, const char *value, const char *schema, unsigned actions, unsigned actions_of_one)
{
	if (c->leader == NULL) {
		refuse(c, MEMBER_FOR_LEADER, ONLY_SELECT_TEXT);
	} else if (schema != NULL || value == NULL || (strcmp(value, "0") != 0 && strcmp(value, "1") != 0)) {
		refuse(c, SQLITE_ERROR, "PRAGMA dqlite_check_stage and dqlite_replace take the value 0 or 1, and no schema");
	} else {
		c->run->actions |= actions | (value[0] == '1' ? actions_of_one : 0);
		c->run->work |= WORK_ROWS;
		return SQLITE_IGNORE;
	}
	return SQLITE_DENY;
}

int authorize_check(struct connection *c, const char *value, const char *schema)
{
	return note_pragma(c, value, schema, ACTION_CHECK_STAGE, ACTION_THOROUGH);
}

int authorize_replace(struct connection *c, const char *value, const char *schema)
{
	strcpy(c->run->instead, "VACUUM"); /* which waits for its turn as the writer, and never runs */
	return note_pragma(c, value, schema, ACTION_REPLACE, ACTION_DROP);
}

/* The store has its own values for these fields, and a file must not choose the memory of each connection. */
static int open_stage(struct connection *c, struct stage *s)
{
	enum { FORMATS = 18, CACHE_SIZE = 48 };
	uint8_t header[100];
	int rc = s->file->pMethods->xRead(s->file, header, sizeof header, 0);
	if (rc != SQLITE_OK || !is_usual_file(c, header, s->size)) {
		return rc != SQLITE_OK ? rc : SQLITE_NOTADB;
	}
	header[FORMATS] = header[FORMATS + 1] = 1; /* no write-ahead log */
	put_number(header + CACHE_SIZE, 0);
	rc = s->file->pMethods->xWrite(s->file, header, sizeof header, 0);
	rc = rc != SQLITE_OK ? rc : open_as_database(s->file, &s->db);
	rc = rc != SQLITE_OK ? rc : work_for(s->db, c);
	rc = rc != SQLITE_OK ? rc : statement_callbacks.add_schema_functions(c, s->db);
	if (rc == SQLITE_OK) {
		sqlite3_progress_handler(s->db, STEPS, check_progress, c);
	}
	return rc;
}

/* The tokens of run_transaction outlast a restore, so that no client applies a transaction twice. */
static int keep_tokens(struct connection *c, sqlite3 *stage)
{
	static const char find[] = "SELECT 'CREATE TABLE IF NOT EXISTS' || substr(sql, length('CREATE TABLE') + 1) FROM main.sqlite_schema"
				   " WHERE type = 'table' AND name = 'dqlite_transactions'";
	sqlite3_stmt *table = NULL, *read = NULL, *write = NULL;
	int rc = sqlite3_prepare_v2(c->db, find, -1, &table, NULL);
	if (rc == SQLITE_OK && (rc = sqlite3_step(table)) == SQLITE_ROW) {
		rc = sqlite3_exec(stage, "BEGIN", NULL, NULL, NULL);
		rc = rc != SQLITE_OK ? rc : sqlite3_exec(stage, (const char *)sqlite3_column_text(table, 0), NULL, NULL, NULL);
		rc = rc != SQLITE_OK ? rc : sqlite3_prepare_v2(c->db, "SELECT token, fence, expires FROM main.dqlite_transactions", -1, &read, NULL);
		rc = rc != SQLITE_OK ? rc : sqlite3_prepare_v2(stage, "REPLACE INTO dqlite_transactions VALUES (?, ?, ?)", -1, &write, NULL);
		while (rc == SQLITE_OK && (rc = sqlite3_step(read)) == SQLITE_ROW) {
			rc = SQLITE_OK;
			for (int i = 0; rc == SQLITE_OK && i < 3; i++) {
				rc = sqlite3_bind_value(write, i + 1, sqlite3_column_value(read, i));
			}
			if (rc == SQLITE_OK) {
				sqlite3_step(write);
				rc = sqlite3_reset(write);
			}
		}
		rc = rc != SQLITE_DONE ? rc : sqlite3_exec(stage, "COMMIT", NULL, NULL, NULL);
	}
	sqlite3_finalize(table);
	sqlite3_finalize(read);
	sqlite3_finalize(write);
	return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

static int refuse_with_row(void *connection, int count, char **values, char **names)
{
	(void)count, (void)names;
	refuse(connection, atoi(values[0]), "%s", values[1]);
	return 1;
}

/* The connection has its turn as the writer, so nothing changes between these looks and the commit. */
static int replace(struct connection *c, sqlite3 *stage)
{
	static const char if_read_only[] = "SELECT 8, 'attempt to write a readonly database' FROM pragma_query_only WHERE query_only";
	static const char if_filled[] = "SELECT 19, format('the target database is not empty: it has the %s %s', type, name)"
					" FROM main.sqlite_schema WHERE name != 'dqlite_transactions' AND name NOT GLOB 'sqlite_*'";
	int rc = sqlite3_exec(c->db, if_read_only, refuse_with_row, c, NULL);
	rc = rc != SQLITE_OK || (c->run->does & ACTION_DROP) != 0 ? rc : sqlite3_exec(c->db, if_filled, refuse_with_row, c, NULL);
	rc = rc != SQLITE_OK ? rc : keep_tokens(c, stage);
	sqlite3_backup *copy = rc == SQLITE_OK ? sqlite3_backup_init(c->db, "main", stage, "main") : NULL;
	rc = rc == SQLITE_OK && copy == NULL ? sqlite3_errcode(c->db) : rc;
	while (rc == SQLITE_OK) { /* the last step raises the schema's version, cuts the file and commits */
		rc = check_progress(c) ? SQLITE_INTERRUPT : sqlite3_backup_step(copy, AT_ONCE);
	}
	if (rc == SQLITE_DONE) {
		note_commit(c);
		memset(&c->commit->written, 0xff, sizeof c->commit->written); /* for those who wait for changes */
	}
	sqlite3_backup_finish(copy);
	return rc;
}

int step_with_stage(struct connection *c)
{
	struct stage *s = sqlite3_get_clientdata(c->db, KEY);
	bool replaces = (c->run->does & ACTION_REPLACE) != 0;
	if (s == NULL || (s->db != NULL) != replaces || !sqlite3_get_autocommit(c->db)) {
		refuse(c, SQLITE_MISUSE, "run dqlite_stage(), PRAGMA dqlite_check_stage and PRAGMA dqlite_replace in this order, on one"
		       " connection, and outside of a transaction");
		return SQLITE_MISUSE;
	}
	if (replaces) {
		int rc = replace(c, s->db);
		drop_stage(c);
		return rc == SQLITE_DONE ? rc : fail(c, rc, "the database was not replaced");
	}
	int rc = open_stage(c, s);
	rc = rc != SQLITE_OK ? rc : check_file(c, s->db, (c->run->does & ACTION_THOROUGH) != 0);
	rc = rc != SQLITE_OK ? rc : c->code; /* SQLite takes no error from a collation */
	return rc == SQLITE_OK ? SQLITE_DONE : fail(c, rc, "the pages cannot be checked");
}
