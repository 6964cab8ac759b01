/* Lets the only voter of a cluster begin a new term whenever it becomes the leader, as the winner of an election does.
 *
 * libdqlite skips the election, and with it the new term. But a leader sends an entry before its own disk has it. After a kill, it
 * would write another entry with the same index and term, and a standby would take that for the one that it has.
 *
 * This can go when libdqlite holds an election for one voter, too: tests/member/test_sole_voter.py passes without it.
 */
#include "engine.h"
#include "replication/replication.h"

#include <stdlib.h>

/* The vote is stored, too, since a member whose promotion was lost with the kill may ask for it. */
static int begin_term(struct raft *r)
{
	int rc = r->io->set_term(r->io, r->current_term + 1);
	rc = rc != 0 ? rc : r->io->set_vote(r->io, r->id);
	if (rc != 0) {
		memcpy(r->errmsg, r->io->errmsg, sizeof r->errmsg);
		return end_on_error(rc, "the disk returned an error for a write of the term");
	}
	r->current_term++;
	r->voted_for = r->id;
	return 0;
}

static void free_barrier(struct raft_barrier *barrier, int status)
{
	(void)status;
	free(barrier);
}

/* The first entry of a term replaces what the others have beyond the leader's log, and tells them that the leader knows what is
 * committed (replication/freshness.c). It also commits entries of the last term that were still on their way to the disk.
 */
static int write_barrier(struct raft *r)
{
	struct raft_barrier *barrier = calloc(1, sizeof *barrier);
	int rc = barrier == NULL ? RAFT_NOMEM : raft_barrier(r, barrier, free_barrier);
	if (rc != 0) {
		free(barrier);
	}
	return end_on_error(rc, "the first entry of a term cannot be written");
}

/* libdqlite calls this at the start, after an election timeout, and for a transfer. It commits all that a sole voter has stored. */
int __wrap_convertToCandidate(struct raft *r, bool disrupts)
{
	if (configurationVoterCount(&r->configuration) != 1) {
		return convertToCandidate(r, disrupts);
	}
	int rc = begin_term(r);
	rc = rc != 0 ? rc : convertToCandidate(r, disrupts);
	/* A member without peers needs no room in its log to start. */
	bool needs_barrier = r->configuration.n > 1 || raft_last_applied(r) < raft_last_index(r);
	return rc == 0 && needs_barrier ? write_barrier(r) : rc;
}
