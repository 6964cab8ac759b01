/* Lets a member vote that has not yet heard that it is a voter.
 *
 * A leader counts a new voter from the moment at which it logs the promotion. If it ends before the promoted member has that entry, it
 * may need this member's vote to lead again, as in any new cluster. libdqlite refuses the vote, since the member's own list says that
 * it has none, and there is never a leader again. In Raft, only the candidate's list decides whose votes count.
 *
 * A member that is in no list still refuses: it may have lost its log. One that is promoted has the entry that added it.
 *
 * This can go when libdqlite lets spares and standbys answer as voters do: tests/member/test_voting.py passes without it.
 */
#include "engine.h"

int __wrap_recvRequestVote(struct raft *r, raft_id id, const char *address, const struct raft_request_vote *args)
{
	unsigned index = configurationIndexOf(&r->configuration, r->id);
	struct raft_server *own = index < r->configuration.n ? &r->configuration.servers[index] : NULL;
	if (own == NULL || own->role == RAFT_VOTER || r->state != RAFT_FOLLOWER) {
		return recvRequestVote(r, id, address, args);
	}
	struct raft_request_vote request = *args;
	request.disrupt_leader |= __wrap_electionTimerExpired(r); /* only voters forget a silent leader by themselves */
	int role = own->role;
	own->role = RAFT_VOTER;
	int rc = recvRequestVote(r, id, address, &request);
	own->role = role;
	return rc;
}
