/* Limits the entries that are under way to a follower, whose link or disk may be slow; all in the thread of the event loop.
 *
 * libdqlite sends each new entry at once. The leader keeps it in memory until the socket has taken it, and the follower until it has
 * written it. So a follower gets entries only within a window: those that it has not acknowledged yet. One that falls behind catches up
 * from the log in memory, or from the disk (backlog.c).
 *
 * This can go when libdqlite has flow control of its own: tests/member/test_slow_members.py passes without it.
 */
#include "engine.h"
#include "inside.h"

enum { HALF_WINDOW = 8 << 20 }; /* bytes */

void add_to_window(unsigned i, size_t size)
{
	follower_at(i)->window_bytes += size;
}

/* The leader forgets the sizes of old entries. So the window moves on in one step, when the follower has the entry at its start. What it
 * lacks before the new start is less than what was counted until then, which makes the other half.
 */
static bool is_window_full(struct raft *r, unsigned i)
{
	struct follower *follower = follower_at(i);
	/* After a failed send, a late answer can resume the pipeline at once, at an entry before the window. */
	bool has_restarted = progressState(r, i) != PROGRESS__PIPELINE || progressNextIndex(r, i) <= follower->window_start;
	if (has_restarted || progressMatchIndex(r, i) >= follower->window_start) {
		follower->window_start = progressNextIndex(r, i) - 1;
		follower->window_bytes = 0;
	}
	return follower->window_bytes >= HALF_WINDOW;
}

/* If entries or their answers were lost, the follower answers this with what it has, or refuses it. Either opens the window again. */
static void send_heartbeat(struct raft *r, unsigned i, raft_index last_sent, raft_term term)
{
	const struct raft_server *server = &r->configuration.servers[i];
	struct raft_message message = {
		.type = RAFT_IO_APPEND_ENTRIES,
		.server_id = server->id,
		.server_address = server->address,
		.append_entries = { .term = r->current_term, .prev_log_index = last_sent, .prev_log_term = term, .leader_commit = r->commit_index }
	};
	send_or_drop(r, &message);
	progressUpdateLastSend(r, i);
	note_heartbeat();
}

bool holds_entries_back(struct raft *r, unsigned i)
{
	if (!is_window_full(r, i)) {
		return false;
	}
	raft_index last_sent = progressNextIndex(r, i) - 1;
	raft_term term = logTermOf(r->log, last_sent);
	if (term == 0) { /* that entry has left the memory, so libdqlite sends none: see __wrap_progressGetRecentRecv() */
		return false;
	}
	if (r->io->time(r->io) - r->leader_state.progress[i].last_send >= r->heartbeat_timeout) {
		send_heartbeat(r, i, last_sent, term);
	}
	return true;
}
