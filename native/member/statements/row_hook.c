/* Owns SQLite's pre-update hook, and counts the rows that a REPLACE deletes or changes through foreign keys.
 *
 * SQLite's own counts mix those rows with the work of insert triggers. The hook tells them apart: they come between the deletion of
 * an old row and the insertion of the new one.
 */
#define SQLITE_ENABLE_PREUPDATE_HOOK
#include "statements.h"

static void note_row(void *connection, sqlite3 *db, int operation, const char *schema, const char *table, sqlite3_int64 old_key,
		     sqlite3_int64 new_key)
{
	struct connection *c = connection;
	struct replacing *r = &c->run->replacing;
	if (r->table != 0 && (r->is_under_way || operation == SQLITE_DELETE)) {
		if (sqlite3_preupdate_depth(db) > 0) {
			r->cascaded += r->is_under_way && operation != SQLITE_INSERT;
		} else if (hash_of_table(table) == r->table) { /* a full-text index writes its own tables at this depth too */
			r->is_under_way = operation == SQLITE_DELETE;
		}
	}
	if (c->run->row_observer != NULL) {
		c->run->row_observer(c, db, operation, schema, table, old_key, new_key);
	}
}

/* Only while it is needed: with a hook, each inserted row costs more, and a DELETE without WHERE visits each row. */
void update_row_hook(struct connection *c)
{
	sqlite3_preupdate_hook(c->db, c->run->replacing.table != 0 || c->run->row_observer != NULL ? note_row : NULL, c);
}

void watch_replacing(struct connection *c, uint64_t table)
{
	if (table != 0 || c->run->replacing.table != 0) {
		c->run->replacing = (struct replacing){ .table = table };
		update_row_hook(c);
	}
}
