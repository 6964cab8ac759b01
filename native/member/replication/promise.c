/* Keeps the promise that this member gives with each answer to a probe: for some time it neither votes nor stands. See lease.c.
 *
 * libdqlite's own timer is no such promise: it begins at the cached time of the event loop, which may be before the probe was sent,
 * and a start forgets it. So the answers of other programs give no lease.
 *
 * The usual promise is as long as the election timeout, and so delays no election. A leader that depends on a distant voter asks for
 * a long one. No promise is longer than promise_file.c has recorded, and each start keeps one of that length.
 */
#include "engine.h"
#include "inside.h"

enum {
	LONG_FACTOR = 4,         /* a long promise lasts so many usual ones */
	KEEP_LONG_FOR_MS = 60000 /* after the last long promise, for which the file allows another */
};

static long long promised_until;   /* ns */
static long long keeps_long_until; /* ms */

/* The last probe, and the `last_log_index` of its answer. */
static unsigned long long answered_probe, answer;

/* The last request that this member has refused only for its promise. Its candidate_id is 0 if there is none. */
static struct raft_request_vote withheld;

static unsigned at_most(unsigned long long ms, unsigned limit)
{
	return ms < limit ? (unsigned)ms : limit;
}

unsigned usual_promise_ms(const struct raft *r)
{
	return at_most(r->election_timeout, MAX_PROMISE_MS);
}

static unsigned long_promise_ms(const struct raft *r)
{
	return at_most(LONG_FACTOR * usual_promise_ms(r), MAX_PROMISE_MS);
}

static void promise_for(unsigned ms)
{
	long long until = boot_ns() + NS_PER_MS * ms;
	promised_until = until > promised_until ? until : promised_until;
}

static bool has_promised(void)
{
	return boot_ns() < promised_until;
}

/* The long promises of all voters end together. Without the random part of their timeouts, they would all stand, and split the vote. */
bool may_stand(const struct raft *r)
{
	unsigned timeout = r->state == RAFT_CANDIDATE ? r->candidate_state.randomized_election_timeout
						       : r->follower_state.randomized_election_timeout;
	unsigned random_ms = timeout > r->election_timeout ? timeout - r->election_timeout : 0;
	return boot_ns() >= promised_until + NS_PER_MS * random_ms;
}

void keep_earlier_promise(const struct raft *r)
{
	promise_for(read_promise_file());
	promise_for(usual_promise_ms(r)); /* the directory may have been emptied since */
	withheld.candidate_id = 0;
}

/* Let the file cover the promises that this member may be asked for, and the one that it has given. */
static void update_file(const struct raft *r)
{
	unsigned ms = now_ms() < keeps_long_until ? long_promise_ms(r) : usual_promise_ms(r);
	if (promised_until <= boot_ns() + NS_PER_MS * ms || ms > recorded_promise_ms()) {
		record_promise(ms);
	}
}

void make_promise(const struct raft *r, const struct raft_append_entries *probe)
{
	bool is_long = probe->prev_log_term == ASKS_LONG_PROMISE;
	if (is_long) {
		keeps_long_until = now_ms() + KEEP_LONG_FOR_MS;
	}
	update_file(r);
	unsigned ms = at_most(is_long ? long_promise_ms(r) : usual_promise_ms(r), recorded_promise_ms());
	promise_for(ms);
	answered_probe = probe->prev_log_index;
	answer = LEAST_PROBE + ((unsigned long long)usual_promise_ms(r) << PROMISE_BITS) + ms;
	withheld.candidate_id = 0; /* there is a leader */
}

/* Nobody else reads the last index of an answer to a probe, and no log reaches this one. */
void tell_promise(struct raft_append_entries_result *result)
{
	if (result->rejected >= LEAST_PROBE && result->rejected == answered_probe) {
		result->last_log_index = answer;
	}
}

/* The target of a transfer may disrupt: its leader has given the lease up. */
int __wrap_electionVote(struct raft *r, const struct raft_request_vote *request, bool *is_granted)
{
	if (request->disrupt_leader || !has_promised()) {
		return electionVote(r, request, is_granted);
	}
	withheld = *request;
	note_busy(r); /* so that a tick comes soon after the end of the promise */
	*is_granted = false;
	return 0;
}

/* The candidate would ask again only after its election timeout. For Raft, this is a message that has come twice. */
static void answer_withheld(struct raft *r)
{
	struct raft_request_vote request = withheld;
	const struct raft_server *candidate = configurationGet(&r->configuration, request.candidate_id);
	withheld.candidate_id = 0;
	if (candidate != NULL && recvRequestVote(r, candidate->id, candidate->address, &request) != 0) {
		__wrap_convertToUnavailable(r);
	}
}

void review_promise(struct raft *r)
{
	if (is_member_stopping()) {
		return;
	}
	update_file(r);
	if (withheld.candidate_id != 0 && !has_promised()) {
		answer_withheld(r);
	}
}
