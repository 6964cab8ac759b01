/* Chooses the keys of new rows, so that none is given twice while transactions are parked, and a replay gets the same again. */
#include "inside.h"

enum { HIGHEST, COUNTER, IS_TAKEN }; /* the columns of a lookup */

sqlite3_stmt *compile_lookup(sqlite3 *db, const char *table, bool is_autoincrement)
{
	sqlite3_stmt *lookup = NULL;
	char *counter = sqlite3_mprintf("SELECT max(0, ifnull(max(seq), 0)) FROM main.sqlite_sequence WHERE name = %Q", table);
	char *sql = sqlite3_mprintf("SELECT (SELECT _rowid_ FROM main.\"%w\" ORDER BY 1 DESC LIMIT 1), (%s),"
				    " EXISTS (SELECT 1 FROM main.\"%w\" WHERE _rowid_ = ?)",
				    table, is_autoincrement ? counter : "NULL", table);
	if (sql != NULL) {
		sqlite3_prepare_v2(db, sql, -1, &lookup, NULL);
	}
	sqlite3_free(sql);
	sqlite3_free(counter);
	return lookup;
}

static sqlite3_int64 key_at(sqlite3_stmt *lookup, int column)
{
	return sqlite3_column_type(lookup, column) == SQLITE_NULL ? NO_KEY : sqlite3_column_int64(lookup, column);
}

/* As SQLite would, but behind the reserved ones; NO_KEY if none is left there. Return SQLITE_ROW, or an error. */
static int choose_key(struct connection *c, const struct analysis *insert, sqlite3_int64 *key)
{
	struct keys *keys = &c->replay->keys;
	int rc = keys->has_looked ? SQLITE_ROW : sqlite3_step(insert->lookup);
	if (!keys->has_looked && rc == SQLITE_ROW) {
		sqlite3_int64 stored = higher(key_at(insert->lookup, HIGHEST), key_at(insert->lookup, COUNTER));
		keys->highest = higher(keys->highest, higher(stored, highest_reserved(c, hash_of_name(insert->table))));
		keys->has_looked = true;
	}
	sqlite3_reset(insert->lookup);
	*key = keys->highest == NO_KEY ? 1 : keys->highest == INT64_MAX ? NO_KEY : keys->highest + 1;
	if (*key == NO_KEY) {
		keep_lock(c, "one of its tables has the highest possible key");
	}
	return rc;
}

/* The key of a row that was not inserted is not reserved, and a writer whose INSERT was not rewritten may take any. OR REPLACE would
 * delete that writer's row. So the statement gets new keys from there on, and its answer differs if it inserts one.
 */
static int repeat_key(struct connection *c, const struct analysis *insert, sqlite3_int64 *key)
{
	record_value(c, 'k', key, sizeof *key);
	sqlite3_bind_int64(insert->lookup, 1, *key);
	int rc = sqlite3_step(insert->lookup);
	bool is_taken = rc == SQLITE_ROW && sqlite3_column_int(insert->lookup, IS_TAKEN);
	sqlite3_reset(insert->lookup);
	return is_taken || c->replay->keys.has_looked ? choose_key(c, insert, key) : rc;
}

/* dqlite_key(value): the key of a new row for which the client has given that value. With NULL, SQLite chooses. */
static void key_for(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct connection *c = sqlite3_user_data(context);
	const struct analysis *insert = c->replay->analysis;
	sqlite3_int64 key = NO_KEY;
	sqlite3_result_value(context, values[0]);
	if (!c->replay->is_rewritten) {
		return;
	}
	if (sqlite3_value_numeric_type(values[0]) != SQLITE_NULL) { /* it converts a text as SQLite will */
		key = sqlite3_value_int64(values[0]);
	} else {
		int rc = phase_of(c) == IS_REPLAYING ? repeat_key(c, insert, &key) : choose_key(c, insert, &key);
		if (rc != SQLITE_ROW) {
			sqlite3_result_error_code(context, rc);
			return;
		}
		if (phase_of(c) == IS_RECORDING) {
			record_value(c, 'k', &key, sizeof key);
		}
		if (key != NO_KEY) {
			c->replay->keys.first_chosen = lower(c->replay->keys.first_chosen, key);
			sqlite3_result_int64(context, key);
		}
	}
	c->replay->keys.highest = higher(c->replay->keys.highest, key);
}

int add_key_function(struct connection *c)
{
	return sqlite3_create_function(c->db, KEY_FUNCTION, 1, SQLITE_UTF8 | SQLITE_DIRECTONLY, c, key_for, NULL, NULL);
}
