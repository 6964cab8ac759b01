/* Keeps a connection open to each database to which a member applies the transactions of a leader.
 *
 * libdqlite opens one for each transaction. As it is the only one, it first reads and checks the whole write-ahead log: up to
 * 1000 pages, some 2 ms of the processor. That was three quarters of the work of a member that follows, and on a busy machine
 * one that came back needed half a minute to catch up.
 */
#include "engine.h"
#include "member.h"

enum { MOST_KEPT = 256 }; /* some 100 KB each */

/* Of the thread of the event loop. */
static struct {
	struct db *db;
	sqlite3 *connection;
} kept[MOST_KEPT];
static unsigned next; /* the one to close if another database needs its place */
static int (*apply)(struct raft_fsm *fsm, const struct raft_buffer *entry);
static bool is_dropped; /* the connection that applies the present transaction is not to be kept */
static _Thread_local bool is_applying; /* other threads open connections of their own */

static int apply_entry(struct raft_fsm *fsm, const struct raft_buffer *entry)
{
	is_applying = true;
	is_dropped = false;
	int rc = apply(fsm, entry);
	is_applying = false;
	return rc;
}

void note_applies(struct raft_fsm *fsm)
{
	apply = fsm->apply;
	fsm->apply = apply_entry;
}

int __wrap_db__open(struct db *db, sqlite3 **connection)
{
	if (!is_applying) {
		return db__open(db, connection);
	}
	for (int i = 0; i < MOST_KEPT; i++) {
		if (kept[i].db == db) {
			*connection = kept[i].connection;
			return SQLITE_OK;
		}
	}
	int rc = db__open(db, connection);
	if (rc == SQLITE_OK) {
		sqlite3_close(kept[next].connection);
		kept[next].db = db;
		kept[next].connection = *connection;
		next = (next + 1) % MOST_KEPT;
	}
	return rc;
}

/* libdqlite closes the connection when it has applied the transaction. */
int __wrap_sqlite3_close(sqlite3 *connection)
{
	for (int i = 0; is_applying && i < MOST_KEPT; i++) {
		if (kept[i].connection == connection) {
			if (!is_dropped) {
				return SQLITE_OK;
			}
			kept[i].db = NULL;
			kept[i].connection = NULL;
		}
	}
	return sqlite3_close(connection);
}

void drop_applier(void)
{
	is_dropped = true;
}

void forget_applier(struct db *db)
{
	for (int i = 0; i < MOST_KEPT; i++) {
		if (kept[i].db == db) {
			sqlite3_close(kept[i].connection);
			kept[i].db = NULL;
			kept[i].connection = NULL;
		}
	}
}

void forget_appliers(void)
{
	for (int i = 0; i < MOST_KEPT; i++) {
		sqlite3_close(kept[i].connection);
		kept[i].db = NULL;
		kept[i].connection = NULL;
	}
}
