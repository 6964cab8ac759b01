/* Slows the ticks down, and with them the leader's heartbeats, while the log does not change.
 *
 * libdqlite ticks ten times in an election timeout. Under writes that stays so, since heartbeats tell followers what is committed.
 * An idle leader sends three, and an idle follower waits longer by the difference before it starts an election. So a leader may stall
 * for as long as under writes. Plain libdqlite members do not wait longer: beside them, the leader keeps its pace.
 */
#include "engine.h"
#include "inside.h"

enum {
	IDLE_AFTER_MS = 1000,
	MAX_HEARTBEAT_MS = 100, /* a follower counts two heartbeats into the age of its copy */
	MAX_TICK_MS = 250       /* for the other jobs of server/ticks.c */
};

static long long busy_at;

static long long at_most(long long ms, long long limit)
{
	return ms < limit ? ms : limit;
}

static bool is_idle(void)
{
	return now_ms() - busy_at >= IDLE_AFTER_MS;
}

static long long idle_heartbeat(const struct raft *r)
{
	return at_most(r->election_timeout / 3, MAX_HEARTBEAT_MS);
}

/* It never gets shorter than libdqlite's. */
static void set_tick_interval(struct raft *r, long long ms)
{
	struct uv *uv = r->io->impl;
	uint64_t interval = ms > r->heartbeat_timeout ? (uint64_t)ms : r->heartbeat_timeout;
	if (uv_is_active((uv_handle_t *)&uv->timer) && uv_timer_get_repeat(&uv->timer) != interval) {
		uv_timer_set_repeat(&uv->timer, interval);
		uv_timer_again(&uv->timer);
	}
}

void note_busy(struct raft *r)
{
	busy_at = now_ms();
	set_tick_interval(r, r->heartbeat_timeout);
}

static bool followers_need_ticks(struct raft *r)
{
	for (unsigned i = 0; i < r->configuration.n; i++) {
		const struct raft_server *other = &r->configuration.servers[i];
		if (other->id != r->id && other->role != RAFT_SPARE &&
		    (progressMatchIndex(r, i) < raft_last_index(r) || !has_feature(other->id, FEATURE_IDLE))) {
			return true;
		}
	}
	return r->leader_state.promotee_id != 0;
}

static bool is_busy(struct raft *r)
{
	if (r->transfer != NULL || r->last_stored < raft_last_index(r)) {
		return true;
	}
	return r->state == RAFT_LEADER ? followers_need_ticks(r) : r->state != RAFT_FOLLOWER;
}

void schedule_tick(struct raft *r)
{
	if (is_busy(r)) {
		note_busy(r);
	}
	if (!is_idle()) {
		return;
	}
	if (r->state == RAFT_LEADER ? has_no_peers() : !is_voter(r)) {
		set_tick_interval(r, MAX_TICK_MS);
		return;
	}
	/* At the timeout a leader checks its quorum, and a follower may start an election. Neither must be late. */
	long long until_timeout = (long long)(r->election_timer_start + r->election_timeout) - (long long)r->io->time(r->io);
	set_tick_interval(r, at_most(until_timeout, r->state == RAFT_LEADER ? idle_heartbeat(r) : MAX_TICK_MS));
}

bool awaits_idle_leader(struct raft *r)
{
	return r->state == RAFT_FOLLOWER && is_idle() &&
	       (long long)(r->io->time(r->io) - r->election_timer_start) <
		       r->follower_state.randomized_election_timeout + idle_heartbeat(r) - r->heartbeat_timeout;
}
