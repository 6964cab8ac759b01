/* Makes members send values as they are stored.
 *
 * This can go when libdqlite sends values as they are stored: tests/member/test_values.py passes without it.
 */
#include "engine.h"

#include <string.h>
#include <strings.h>

/* libdqlite sends a text up to its first NUL only, so one with a NUL goes as a BLOB. */
int __wrap_sqlite3_column_type(sqlite3_stmt *statement, int column)
{
	int type = sqlite3_column_type(statement, column);
	if (type == SQLITE_TEXT) {
		const unsigned char *text = sqlite3_column_text(statement, column);
		size_t size = (size_t)sqlite3_column_bytes(statement, column);
		if (text == NULL) { /* memory is short, and the statement fails; libdqlite would crash before */
			return SQLITE_NULL;
		}
		if (memchr(text, '\0', size) != NULL) {
			return SQLITE_BLOB;
		}
	}
	return type;
}

/* libdqlite sends the values of DATE, DATETIME, TIMESTAMP and BOOLEAN columns with type codes of their own
 * (protocol.md, 3.4), but does not check that a value fits the declared type: NULL becomes 0 or an empty text, and some
 * others end the process, and then that of the next leader. So this function tells libdqlite the declared type only if
 * the value fits it.
 */
const char *__wrap_sqlite3_column_decltype(sqlite3_stmt *statement, int column)
{
	const char *declared = sqlite3_column_decltype(statement, column);
	if (declared == NULL) {
		return NULL;
	}
	switch (__wrap_sqlite3_column_type(statement, column)) {
	case SQLITE_INTEGER:
		return declared;
	case SQLITE_TEXT:
		/* Clients take an empty text with the code of a date for NULL, because other members send NULL so. */
		return strcasecmp(declared, "BOOLEAN") == 0 ||
				       sqlite3_column_bytes(statement, column) == 0
			       ? NULL
			       : declared;
	default:
		return NULL;
	}
}
