/* Keeps DROP TABLE and REPLACE from running ON DELETE actions, on a connection that asks for that.
 *
 * SQLite then treats those keys as NO ACTION: a row that is replaced under its own key keeps its children, and a statement that
 * would leave a child without a parent fails. The linker sends SQLite's calls of three private functions here, which works only
 * while its files are compiled one by one. This file gets SQLite's own flags; native/trial/child_rows.c checks its effect.
 */
#include <sqliteInt.h>

#define REPLACED(name) __typeof__(name) __real_##name, __wrap_##name
REPLACED(sqlite3FkActions);
REPLACED(sqlite3FkDropTable);
REPLACED(sqlite3GenerateRowDelete);

#define KEY "keep children"
enum { IN_DROP = 1, IN_REPLACE = 2 };

/* The program that deletes rows although nobody has asked for a DELETE. Each trigger is compiled into another one. */
static _Thread_local Parse *guarded;

void keep_children(sqlite3 *db, int statements)
{
	void *flags = SQLITE_INT_TO_PTR(statements & (IN_DROP | IN_REPLACE));
	if (flags != sqlite3_get_clientdata(db, KEY)) {
		sqlite3_set_clientdata(db, KEY, flags, NULL);
		sqlite3ExpirePreparedStatements(db, 1);
	}
}

/* Whether PRAGMA defer_foreign_keys = OFF would forget orphans, which the guard may have left in place of an action. */
int has_deferred_orphans(sqlite3 *db)
{
	return sqlite3_get_clientdata(db, KEY) != NULL && (db->flags & SQLITE_DeferFKs) != 0 &&
	       db->nDeferredImmCons + db->nDeferredCons > 0;
}

static Parse *if_guarded(Parse *p, int statement)
{
	return (SQLITE_PTR_TO_INT(sqlite3_get_clientdata(p->db, KEY)) & statement) != 0 ? p : NULL;
}

static int has_other_children(Table *table)
{
	FKey *key = sqlite3FkReferences(table);
	while (key != NULL && key->pFrom == table) {
		key = key->pNextTo;
	}
	return key != NULL;
}

void __wrap_sqlite3FkActions(Parse *p, Table *table, ExprList *changes, int old, int *changed, int has_new_rowid)
{
	if (p == guarded) {
		sqlite3MayAbort(p); /* SQLite counts on the action to leave no orphan, and would not undo the statement */
	} else {
		__real_sqlite3FkActions(p, table, changes, old, changed, has_new_rowid);
	}
}

void __wrap_sqlite3FkDropTable(Parse *p, SrcList *name, Table *table)
{
	Parse *outer = guarded;
	guarded = if_guarded(p, IN_DROP);
	/* For each row of a tree, SQLite would read the whole table. Only a deferred violation makes that necessary. */
	int skip = guarded != NULL && !has_other_children(table) ? sqlite3VdbeAddOp1(sqlite3GetVdbe(p), OP_FkIfZero, 1) : 0;
	__real_sqlite3FkDropTable(p, name, table);
	if (skip != 0) {
		sqlite3VdbeJumpHere(sqlite3GetVdbe(p), skip);
	}
	guarded = outer;
}

/* Only a REPLACE gets here: a DELETE calls this function within its own file. */
void __wrap_sqlite3GenerateRowDelete(Parse *p, Table *table, Trigger *triggers, int data, int index, int key, i16 key_size, u8 counts,
				     u8 on_conflict, u8 mode, int no_seek)
{
	Parse *outer = guarded;
	guarded = if_guarded(p, IN_REPLACE);
	__real_sqlite3GenerateRowDelete(p, table, triggers, data, index, key, key_size, counts, on_conflict, mode, no_seek);
	guarded = outer;
}
