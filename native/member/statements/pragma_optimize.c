/* The table pragma_optimize, in the place of SQLite's, which would write within a read and take the write lock even for its list.
 *
 * It lists what PRAGMA optimize would analyze. With a mask that asks for the work itself, it has no rows and does nothing, as the
 * PRAGMA in any transaction that cannot write.
 */
#include "statements.h"

enum { COLUMN_MASK = 1 };

struct optimize_table {
	sqlite3_vtab base;
	struct connection *connection;
};

struct optimize_cursor {
	sqlite3_vtab_cursor base;
	sqlite3_stmt *rows; /* NULL at the end */
	sqlite3_value *mask;
	sqlite3_int64 rowid;
};

static int connect_table(sqlite3 *db, void *connection, int count, const char *const *words, sqlite3_vtab **out, char **error)
{
	(void)count, (void)words, (void)error;
	int rc = sqlite3_declare_vtab(db, "CREATE TABLE x (optimize, arg HIDDEN)");
	struct optimize_table *table = rc == SQLITE_OK ? sqlite3_malloc(sizeof *table) : NULL;
	if (table == NULL) {
		return rc == SQLITE_OK ? SQLITE_NOMEM : rc;
	}
	*table = (struct optimize_table){ .connection = connection };
	*out = &table->base;
	return SQLITE_OK;
}

static int disconnect_table(sqlite3_vtab *table)
{
	sqlite3_free(table);
	return SQLITE_OK;
}

static int plan(sqlite3_vtab *table, sqlite3_index_info *info)
{
	(void)table;
	for (int i = 0; i < info->nConstraint; i++) {
		if (info->aConstraint[i].iColumn == COLUMN_MASK && info->aConstraint[i].op == SQLITE_INDEX_CONSTRAINT_EQ) {
			info->aConstraintUsage[i].argvIndex = info->aConstraintUsage[i].omit = info->aConstraint[i].usable;
			return info->aConstraint[i].usable ? SQLITE_OK : SQLITE_CONSTRAINT;
		}
	}
	return SQLITE_OK;
}

static int open_cursor(sqlite3_vtab *table, sqlite3_vtab_cursor **out)
{
	(void)table;
	struct optimize_cursor *cursor = sqlite3_malloc(sizeof *cursor);
	if (cursor == NULL) {
		return SQLITE_NOMEM;
	}
	*cursor = (struct optimize_cursor){ 0 };
	*out = &cursor->base;
	return SQLITE_OK;
}

static int clear(struct optimize_cursor *cursor)
{
	int rc = sqlite3_finalize(cursor->rows);
	sqlite3_value_free(cursor->mask);
	*cursor = (struct optimize_cursor){ .base = cursor->base };
	return rc;
}

static int close_cursor(sqlite3_vtab_cursor *base)
{
	clear((struct optimize_cursor *)base);
	sqlite3_free(base);
	return SQLITE_OK;
}

static int next_row(sqlite3_vtab_cursor *base)
{
	struct optimize_cursor *cursor = (struct optimize_cursor *)base;
	cursor->rowid++;
	return cursor->rows != NULL && sqlite3_step(cursor->rows) == SQLITE_ROW ? SQLITE_OK : clear(cursor);
}

static int first_row(sqlite3_vtab_cursor *base, int number, const char *name, int count, sqlite3_value **values)
{
	(void)number, (void)name;
	struct optimize_cursor *cursor = (struct optimize_cursor *)base;
	clear(cursor);
	if (count == 0 || sqlite3_value_type(values[0]) == SQLITE_NULL) {
		return SQLITE_OK;
	}
	cursor->mask = sqlite3_value_dup(values[0]);
	const char *mask = (const char *)sqlite3_value_text(cursor->mask);
	int rc = mask == NULL ? SQLITE_NOMEM : compile_list(((struct optimize_table *)base->pVtab)->connection, mask, &cursor->rows);
	return rc == SQLITE_OK ? next_row(base) : rc;
}

static int is_at_end(sqlite3_vtab_cursor *base)
{
	return ((struct optimize_cursor *)base)->rows == NULL;
}

static int get_column(sqlite3_vtab_cursor *base, sqlite3_context *context, int column)
{
	struct optimize_cursor *cursor = (struct optimize_cursor *)base;
	sqlite3_result_value(context, column == COLUMN_MASK ? cursor->mask : sqlite3_column_value(cursor->rows, 0));
	return SQLITE_OK;
}

static int get_rowid(sqlite3_vtab_cursor *base, sqlite3_int64 *rowid)
{
	*rowid = ((struct optimize_cursor *)base)->rowid;
	return SQLITE_OK;
}

int add_pragma_optimize(struct connection *c)
{
	static const sqlite3_module module = {
		.xConnect = connect_table, .xDisconnect = disconnect_table, .xBestIndex = plan, .xOpen = open_cursor, .xClose = close_cursor,
		.xFilter = first_row, .xNext = next_row, .xEof = is_at_end, .xColumn = get_column, .xRowid = get_rowid,
	};
	return sqlite3_create_module(c->db, "pragma_optimize", &module, c);
}
