/* Lets a member apply transactions while its clients read.
 *
 * When a transaction of another leader was applied, the next reader makes SQLite's index of the write-ahead log anew, and locks
 * the database for that. This has two faults, which show when a member has just become the leader, and clients connect to it
 * while it still applies what the last leader has committed:
 *
 * libdqlite releases the lock before it publishes the index. If it applies a transaction in between, the index never has that,
 * and each write fails with an I/O error.
 *
 * If the lock keeps a leader from applying a transaction, it tries again when the next one is committed. But that may wait for
 * this one, with all clients.
 *
 * This can go when libdqlite publishes the index first, and when a leader tries again by itself:
 * tests/member/test_successors.py passes without it.
 */
#define _GNU_SOURCE /* PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP */
#include "engine.h"
#include "member.h"

#include <pthread.h>

enum { WRITE_LOCK = 0 }; /* SQLite's number for the lock of the one that writes to the log, or makes its index */

static pthread_mutex_t changing = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP; /* the log or its index */
static int (*engine_lock)(sqlite3_file *file, int first, int count, int flags);

static int lock_and_publish(sqlite3_file *file, int first, int count, int flags)
{
	if (first != WRITE_LOCK || !(flags & SQLITE_SHM_EXCLUSIVE)) {
		return engine_lock(file, first, count, flags);
	}
	pthread_mutex_lock(&changing);
	int rc = engine_lock(file, first, count, flags);
	pthread_mutex_unlock(&changing);
	return rc;
}

int apply_pages(sqlite3 *db, const struct vfsTransaction *transaction)
{
	sqlite3_mutex *mutex = sqlite3_db_mutex(db);
	sqlite3_mutex_enter(mutex); /* first, as in SQLite's calls of lock_and_publish() */
	pthread_mutex_lock(&changing);
	int rc = VfsApply(db, transaction);
	pthread_mutex_unlock(&changing);
	sqlite3_mutex_leave(mutex);
	return rc;
}

void guard_index(sqlite3_io_methods *methods)
{
	engine_lock = methods->xShmLock;
	methods->xShmLock = lock_and_publish;
}

/* libdqlite calls this several times in an election timeout. */
void __wrap_tickCb(struct raft_io *io)
{
	struct raft *r = member_raft();
	tickCb(io);
	note_lag(r);
	if (raft_state(r) == RAFT_LEADER) {
		replicationApply(r); /* if there is something */
	}
	note_older_members();
	end_silent_peers();
	free_databases();
	keep_reserve();
	log_long_writers();
	close_segment_if_wanted(r);
}
