/* Each build runs this program, since native/libdqlite/child_rows.c counts on the effect of SQLite's private functions. */
#include <sqlite3.h>
#include <stdio.h>

void keep_children(sqlite3 *db, int statements);

static const struct {
	const char *sql;
	int result, children;
} steps[] = {
	{ "PRAGMA foreign_keys = ON; CREATE TABLE p (id INTEGER PRIMARY KEY, code UNIQUE, up REFERENCES p ON DELETE CASCADE);"
	  "CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); INSERT INTO p VALUES (1, 1, 1); INSERT INTO c VALUES (1); BEGIN",
	  SQLITE_OK, 1 },
	{ "REPLACE INTO p VALUES (1, 1, 1)", SQLITE_OK, 1 },
	{ "REPLACE INTO p VALUES (2, 1, NULL)", SQLITE_CONSTRAINT, 1 },
	{ "DROP TABLE p", SQLITE_CONSTRAINT, 1 },
	{ "DELETE FROM p WHERE id = 1", SQLITE_OK, 0 },
	{ "INSERT INTO p VALUES (3, 3, 3); DROP TABLE p; COMMIT", SQLITE_OK, 0 },
};

static int count_row(void *count, int columns, char **values, char **names)
{
	(void)columns, (void)values, (void)names;
	++*(int *)count;
	return 0;
}

int main(void)
{
	sqlite3 *db;
	sqlite3_open(":memory:", &db);
	keep_children(db, 3);
	for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
		int result = sqlite3_exec(db, steps[i].sql, NULL, NULL, NULL), children = 0;
		sqlite3_exec(db, "SELECT * FROM c", count_row, &children, NULL);
		if (result != steps[i].result || children != steps[i].children) {
			fprintf(stderr, "%s: result %d, and %d child rows\n", steps[i].sql, result, children);
			return 1;
		}
	}
	return sqlite3_close(db);
}
