/* Checks a database file with the members' SQLite. That of Python may be too old to parse the file's definitions. */
#include "inside.h"

#include <sqlite3.h>
#include <stdio.h>
#include <string.h>

const char *member_find_damage(const char *uri)
{
	static _Thread_local char found[512];
	sqlite3 *db = NULL;
	sqlite3_stmt *check = NULL;
	int rc = sqlite3_open_v2(uri, &db, SQLITE_OPEN_READONLY | SQLITE_OPEN_URI, "unix");
	if (rc == SQLITE_OK) {
		rc = sqlite3_prepare_v2(db, "PRAGMA quick_check(1)", -1, &check, NULL);
	}
	if (rc == SQLITE_OK) {
		rc = sqlite3_step(check);
	}
	/* Other errors say nothing about the file: it may need functions or extensions that are not loaded. */
	const char *text = NULL;
	if (rc == SQLITE_ROW) {
		text = (const char *)sqlite3_column_text(check, 0);
	} else if (rc == SQLITE_CORRUPT || rc == SQLITE_NOTADB) {
		text = sqlite3_errmsg(db);
	}
	snprintf(found, sizeof found, "%s", text == NULL || strcmp(text, "ok") == 0 ? "" : text);
	sqlite3_finalize(check);
	sqlite3_close(db);
	return found;
}
