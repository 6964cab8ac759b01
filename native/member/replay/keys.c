/* Chooses the keys of new rows, so that none is given twice while transactions are parked, and a replay gets the same again. */
#include "inside.h"

#include <pthread.h>

enum { HIGHEST, COUNTER, IS_TAKEN }; /* the columns of a lookup */
#define NO_KEY INT64_MIN

/* Of the list, and of what its transactions have reserved. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct replay_state *reservers;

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

static sqlite3_int64 higher(sqlite3_int64 a, sqlite3_int64 b)
{
	return a > b ? a : b;
}

/* --- reservations --------------------------------------------------------------------------------- */

static int place_of(const struct keys *keys, uint64_t table)
{
	int i = 0;
	while (i < keys->count && keys->reserved[i].table != table) {
		i++;
	}
	return i;
}

static void reserve(struct connection *c, const char *name, sqlite3_int64 key)
{
	struct keys *keys = &c->replay->keys;
	uint64_t table = hash_of(name, strlen(name));
	int i = place_of(keys, table);
	if (i == MOST_TABLES) {
		keep_lock(c);
		return;
	}
	pthread_mutex_lock(&lock);
	if (keys->count == 0) {
		keys->next = reservers;
		reservers = c->replay;
		atomic_fetch_add(&c->view->store->reservers, 1);
	}
	keys->reserved[i].highest = i == keys->count ? key : higher(key, keys->reserved[i].highest);
	keys->reserved[i].table = table;
	keys->count += i == keys->count;
	pthread_mutex_unlock(&lock);
}

void release_keys(struct replay_state *r)
{
	if (r->keys.count == 0) {
		return;
	}
	pthread_mutex_lock(&lock);
	struct replay_state **place = &reservers;
	while (*place != r) {
		place = &(*place)->keys.next;
	}
	*place = r->keys.next;
	r->keys.count = 0;
	atomic_fetch_sub(&r->connection->view->store->reservers, 1);
	pthread_mutex_unlock(&lock);
}

/* By the transactions of other connections. */
static sqlite3_int64 highest_reserved(struct connection *c, const char *name)
{
	uint64_t table = hash_of(name, strlen(name));
	sqlite3_int64 highest = NO_KEY;
	pthread_mutex_lock(&lock);
	for (struct replay_state *r = reservers; r != NULL; r = r->keys.next) {
		int i = place_of(&r->keys, table);
		if (i < r->keys.count && r != c->replay && r->connection->view->store == c->view->store) {
			highest = higher(highest, r->keys.reserved[i].highest);
		}
	}
	pthread_mutex_unlock(&lock);
	return highest;
}

bool has_reserved_keys(struct connection *c, const char *table)
{
	return highest_reserved(c, table) != NO_KEY;
}

/* --- while an INSERT runs ------------------------------------------------------------------------- */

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
		keys->highest = higher(keys->highest, higher(stored, highest_reserved(c, insert->table)));
		keys->has_looked = true;
	}
	sqlite3_reset(insert->lookup);
	*key = keys->highest == NO_KEY ? 1 : keys->highest == INT64_MAX ? NO_KEY : keys->highest + 1;
	if (*key == NO_KEY) {
		keep_lock(c);
	}
	record_value(c, 'k', key, sizeof *key);
	return rc;
}

/* A writer whose INSERT was not rewritten may have taken the key. OR REPLACE would delete its row. */
static int repeat_key(struct connection *c, const struct analysis *insert, sqlite3_int64 *key)
{
	record_value(c, 'k', key, sizeof *key);
	sqlite3_bind_int64(insert->lookup, 1, *key);
	int rc = sqlite3_step(insert->lookup);
	c->replay->transaction.record.differs |= rc == SQLITE_ROW && sqlite3_column_int(insert->lookup, IS_TAKEN);
	sqlite3_reset(insert->lookup);
	return rc;
}

/* dqlite_key(value): the key of a new row for which the client has given that value. With NULL, SQLite chooses. */
static void key_for(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct connection *c = sqlite3_user_data(context);
	const struct analysis *insert = c->replay->rewritten;
	sqlite3_int64 key = NO_KEY;
	sqlite3_result_value(context, values[0]);
	if (insert == NULL) {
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
		if (key != NO_KEY) {
			sqlite3_result_int64(context, key);
		}
	}
	c->replay->keys.highest = higher(c->replay->keys.highest, key);
	if (phase_of(c) == IS_RECORDING) {
		reserve(c, insert->table, key);
	}
}

int add_key_function(struct connection *c)
{
	return sqlite3_create_function(c->db, KEY_FUNCTION, 1, SQLITE_UTF8 | SQLITE_DIRECTONLY, c, key_for, NULL, NULL);
}
