/* Tells the declared types of a result's columns, which Python's sqlite3 needs for its converters, to clients that ask. */
#include "engine.h"
#include "statements.h"

/* A query that begins with this comment asks (dqlite_dbapi/sql/statement.py). So no copy of the schema can be out of date,
 * and members of other programs answer as always.
 */
static const char ASKS_TYPES[] = "/*types*/";

/* SQLite names a column without AS by its expression. One such as `x IN (?, ?, ...)` can be too long for any result, and
 * nobody reads that name: only its beginning is sent.
 */
static const char *shortened(const char *name)
{
	enum { TOO_LONG = 29000, KEPT = 100 }; /* bytes; characters, which have up to 4 bytes */
	static __thread char beginning[4 * KEPT + sizeof "..."];
	if (name == NULL || strnlen(name, TOO_LONG) < TOO_LONG || strchr(name, '(') == NULL) {
		return name;
	}
	return sqlite3_snprintf(sizeof beginning, beginning, "%!.*s...", KEPT, name);
}

/* Returns the name, and behind it, after a separator, the first word of the declared type. The text lives until the next
 * call in the same thread.
 */
const char *column_name(sqlite3_stmt *statement, int i)
{
	static __thread char *typed;
	const char *name = shortened(sqlite3_column_name(statement, i));
	const char *sql = sqlite3_sql(statement);
	if (name == NULL || sql == NULL || strncmp(sql, ASKS_TYPES, sizeof ASKS_TYPES - 1) != 0) {
		return name;
	}
	const char *type = sqlite3_column_decltype(statement, i);
	sqlite3_free(typed);
	typed = sqlite3_mprintf("%s\x1f%.*s", name, type == NULL ? 0 : (int)strcspn(type, " ("), type == NULL ? "" : type);
	return typed == NULL ? name : typed;
}
