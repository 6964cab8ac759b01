/* Registers the functions that the SQLAlchemy dialect compiles to.
 *
 * A schema cannot use them, since plain SQLite and plain libdqlite members could then not write to its tables. A view hinders no
 * write, so each function has a second name for those.
 */
#include "functions.h"

static int add(sqlite3 *db, const char *name, int flags, struct own_function f)
{
	flags |= SQLITE_UTF8 | SQLITE_DETERMINISTIC;
	if (f.give != NULL) {
		return sqlite3_create_window_function(db, name, f.arguments, flags, NULL, f.run, f.give, f.give, f.remove, NULL);
	}
	return sqlite3_create_function(db, name, f.arguments, flags, (void *)f.data, f.run, NULL, NULL);
}

int add_own_function(sqlite3 *db, struct own_function f)
{
	if (is_added_function(f.name)) { /* ours would hide an application's function that takes any number of arguments */
		return SQLITE_OK;
	}
	char in_view[48];
	sqlite3_snprintf(sizeof in_view, in_view, "dqlite_view_%s", f.name);
	int rc = add(db, f.name, SQLITE_DIRECTONLY, f);
	return rc == SQLITE_OK ? add(db, in_view, SQLITE_INNOCUOUS, f) : rc;
}
