/* Tells from the operations of a statement for how long it may run: see threads.c.
 *
 * They are those of an EXPLAIN, which would change what the SQL function changes() returns in the client's own connection. So
 * each database has another one for that. It stays open, because SQLite reads the whole schema for the first statement of a
 * connection: 10 ms for 1000 tables. For the same reason it is used in the threads of libuv's pool only.
 */
#include "parking.h"

#include <pthread.h>

enum { MOST_KEPT = 16 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static sqlite3 *kept[MOST_KEPT];
static unsigned next; /* the one to close if another database needs its place */

static sqlite3 *find(sqlite3 *db)
{
	const char *name = sqlite3_db_filename(db, "main");
	int i = 0;
	while (i < MOST_KEPT && (kept[i] == NULL || strcmp(sqlite3_db_filename(kept[i], "main"), name) != 0)) {
		i++;
	}
	return i < MOST_KEPT ? kept[i] : NULL;
}

static void never_called(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)context, (void)count, (void)values;
}

/* In the thread of the event loop, without a look at the schema. */
static int open_measuring(const char *name, sqlite3 **db, const char *vfs)
{
	int rc = sqlite3_open_v2(name, db, SQLITE_OPEN_READWRITE, vfs);
	rc = rc != SQLITE_OK ? rc : sqlite3_create_function(*db, KEY_FUNCTION, 1, SQLITE_UTF8, NULL, never_called, NULL, NULL);
	return rc != SQLITE_OK ? rc : sqlite3_db_config(*db, SQLITE_DBCONFIG_ENABLE_FKEY, 1, NULL);
}

void prepare_to_measure(struct connection *c)
{
	if (pthread_mutex_trylock(&lock) != 0) {
		return; /* the next time */
	}
	if (find(c->db) == NULL) {
		sqlite3_close(kept[next]);
		if (open_measuring(sqlite3_db_filename(c->db, "main"), &kept[next], c->vfs) != SQLITE_OK) {
			sqlite3_close(kept[next]);
			kept[next] = NULL;
		}
		next = (next + 1) % MOST_KEPT;
	}
	pthread_mutex_unlock(&lock);
}

bool stop_measuring(const char *name)
{
	if (pthread_mutex_trylock(&lock) != 0) {
		return false;
	}
	for (int i = 0; i < MOST_KEPT; i++) {
		if (kept[i] != NULL && strcmp(sqlite3_db_filename(kept[i], "main"), name) == 0) {
			sqlite3_close(kept[i]);
			kept[i] = NULL;
		}
	}
	pthread_mutex_unlock(&lock);
	return true;
}

void forget_measuring(void)
{
	pthread_mutex_lock(&lock);
	for (int i = 0; i < MOST_KEPT; i++) {
		sqlite3_close(kept[i]);
		kept[i] = NULL;
	}
	pthread_mutex_unlock(&lock);
}

bool is_one_of(const char *name, const char *const *names)
{
	while (*names != NULL && strcmp(name, *names) != 0) {
		names++;
	}
	return *names != NULL;
}

/* The operations of SQLite's machine that run for long by themselves, and those that go back to an earlier one or
 * let a value grow.
 */
static const char *const long_operations[] = {
	"Clear", "Count", "Destroy", "Function", "IntegrityCk", "Program", "PureFunc", "VFilter", "VUpdate", "Vacuum",
	NULL,
};
static const char *const loops[] = { "Concat", "Next", "Prev", "SorterNext", "VNext", "Yield", NULL };

static const char *const transaction_ends[] = { "AutoCommit", "Savepoint", NULL };

static enum pace pace_of(sqlite3_stmt *operations)
{
	enum pace pace = SHORT;
	while (pace != LONG && sqlite3_step(operations) == SQLITE_ROW) {
		const char *name = (const char *)sqlite3_column_text(operations, 1);
		const char *function = (const char *)sqlite3_column_text(operations, 5);
		if (name == NULL) {
			pace = LONG;
		} else if (is_one_of(name, long_operations)) {
			/* A function without arguments, such as current_timestamp, is short. */
			bool is_short = function != NULL && (strstr(function, "(0)") != NULL || strcmp(function, KEY_FUNCTION "(1)") == 0);
			pace = is_short ? pace : LONG;
		} else if (is_one_of(name, loops)) {
			pace = LOOPS;
		} else if (is_one_of(name, transaction_ends)) {
			pace = ENDS_TRANSACTION;
		}
	}
	return pace;
}

enum pace measure_pace(struct connection *c, sqlite3_stmt *statement)
{
	enum pace pace = UNKNOWN;
	if (pthread_mutex_trylock(&lock) != 0) {
		return pace;
	}
	sqlite3 *db = find(c->db);
	sqlite3_stmt *operations = NULL;
	/* An EXPLAIN does not look whether the schema has changed. */
	bool is_current = db != NULL && sqlite3_exec(db, "SELECT 1 FROM sqlite_schema LIMIT 0", NULL, NULL, NULL) == SQLITE_OK;
	char *sql = is_current ? sqlite3_mprintf("EXPLAIN %s", sqlite3_sql(statement)) : NULL;
	if (sql != NULL) {
		pace = sqlite3_prepare_v2(db, sql, -1, &operations, NULL) == SQLITE_OK ? pace_of(operations) : LONG;
	}
	sqlite3_finalize(operations);
	sqlite3_free(sql);
	pthread_mutex_unlock(&lock);
	return pace;
}
