/* Keeps the leader in contact with a follower that is receiving a large message; all in the thread of the event loop.
 *
 * On a slow link, heartbeats wait behind such a message for longer than an election timeout. So the leader probes a voter on its side
 * link meanwhile (lease.c). The probes keep that voter from standing, and its answers count as contact. A leader that is cut off gets no
 * answers, and steps down as early as ever. The lease does not depend on the role being kept: it ends with the promises.
 *
 * The answers count only for as long as the message may take, and until the main link breaks. So a leader whose main links are stuck
 * steps down too.
 */
#include "engine.h"
#include "inside.h"

enum {
	BYTES_PER_MS = 64,    /* of the slowest link: 0.5 Mbit/s */
	LARGE = 8 << 10,      /* bytes; a smaller message passes that link within the default election timeout */
	MISSED_HEARTBEATS = 3 /* of the ten in an election timeout */
};

static bool lacks_large_message(const struct follower *follower)
{
	return follower->stored < follower->transit.last;
}

void note_transit(struct follower *follower, unsigned long long last, size_t size)
{
	if (size < LARGE) {
		return;
	}
	if (!lacks_large_message(follower) || size > follower->transit.size) {
		follower->transit.size = size;
	}
	follower->transit.last = last;
}

/* A path that loses only large packets passes the heartbeats of each new connection. The message's time must not begin anew with them. */
void note_broken_link(struct follower *follower)
{
	if (lacks_large_message(follower)) {
		follower->transit.broken_at = now_ms();
	}
}

/* Heartbeats follow each message, so the main link is silent for one message at most. */
bool is_receiving(const struct follower *follower)
{
	return lacks_large_message(follower) && follower->stored_at >= follower->transit.broken_at &&
	       now_ms() - follower->heard_at < (long long)(follower->transit.size / BYTES_PER_MS);
}

bool is_silent(const struct raft *r, const struct follower *follower)
{
	return now_ms() - follower->heard_at > MISSED_HEARTBEATS * r->heartbeat_timeout;
}

/* Without an answer first, there would be no side link, and a member that has restarted would not know its leader. */
bool must_answer_first(const struct raft *r, const struct follower *follower, unsigned long long index)
{
	const struct raft_entry *entry = logGet(r->log, index);
	bool is_in_contact = may_use_side_link(follower) && now_ms() - follower->heard_at < r->election_timeout;
	return !is_in_contact && entry != NULL && entry->buf.len >= LARGE;
}
