/* Sends a member the entries that the leader has only on its disk; all in the thread of the event loop, but for the reading.
 *
 * libdqlite sends entries from memory only, so all that a member may ever lack would have to stay there. Where it finds that an
 * entry is gone, another thread reads the closed segment that has it. The member gets one message at a time, and the next one
 * is read when it has answered. If no segment has the entry, the member has to copy files (parts.c).
 */
#include "engine.h"
#include "inside.h"

#include <stdlib.h>

/* A large transaction waits for a member that is being promoted. It may send its next parts, 8 MB, each time that this member has got
 * so many bytes: then the member draws nearer, and the client sees progress meanwhile.
 */
enum { GRANTED_AFTER = 24 << 20 };
enum { LEAST_READ = 4 << 20 }; /* bytes of segments, for one message */

enum outcome { FOUND, NOT_CLOSED, LOST };

/* One message, from the reading of its segment until it is sent. */
struct backlog {
	struct raft_io_async_work work;
	struct raft_io_send send;
	raft_id member;
	raft_term term;            /* in which this member leads */
	raft_index before, until;  /* the entry before the message; the last one that it may have */
	raft_term term_before;     /* 0 until it is known */
	struct closed_segment segment;
};

/* --- in another thread ---------------------------------------------------------------------------- */

static enum outcome read_with(struct backlog *backlog, raft_index index)
{
	struct closed_segment *segment = &backlog->segment;
	if (index >= segment->first && index - segment->first < segment->count) {
		return FOUND;
	}
	free_segment(segment);
	int rc = read_closed_segment(index, segment);
	return rc == 0 ? FOUND : rc == RAFT_BUSY ? NOT_CLOSED : LOST;
}

/* Segments are small if `kept_log` is. With one for each answer, a member would not keep up with a writer. */
static void add_following(struct backlog *backlog)
{
	struct closed_segment *all = &backlog->segment, next;
	size_t size = memory_of_entries(all->entries, all->count);
	while (size < LEAST_READ && all->first + all->count <= backlog->until && read_closed_segment(all->first + all->count, &next) == 0) {
		bool follows = next.first == all->first + all->count;
		struct raft_entry *entries = follows ? raft_realloc(all->entries, (all->count + next.count) * sizeof *entries) : NULL;
		if (entries == NULL) {
			free_segment(&next);
			return;
		}
		memcpy(entries + all->count, next.entries, next.count * sizeof *entries);
		size += memory_of_entries(next.entries, next.count);
		all->entries = entries;
		all->count += next.count;
		raft_free(next.entries);
	}
}

static int read_backlog(struct raft_io_async_work *work)
{
	struct backlog *backlog = work->data;
	if (backlog->term_before == 0) {
		enum outcome outcome = read_with(backlog, backlog->before);
		if (outcome != FOUND) {
			return outcome;
		}
		backlog->term_before = backlog->segment.entries[backlog->before - backlog->segment.first].term;
	}
	enum outcome outcome = read_with(backlog, backlog->before + 1);
	if (outcome == FOUND) {
		add_following(backlog);
	}
	return outcome;
}

/* --- in the event loop ---------------------------------------------------------------------------- */

/* Find the member's place in the list; false if the leader or the list has changed meanwhile. */
static bool find_member(const struct backlog *backlog, unsigned *place)
{
	struct raft *r = member_raft();
	if (!can_write_log() || raft_state(r) != RAFT_LEADER || r->current_term != backlog->term) {
		return false;
	}
	*place = configurationIndexOf(&r->configuration, backlog->member);
	return *place < r->configuration.n;
}

static void free_backlog(struct backlog *backlog)
{
	struct follower *follower = follower_of(backlog->member);
	if (follower->backlog == backlog) {
		follower->backlog = NULL;
	}
	free_segment(&backlog->segment);
	free(backlog);
}

static void after_sending(struct raft_io_send *send, int status)
{
	unsigned place;
	if (status != 0 && find_member(send->data, &place)) {
		forget_stream(place);
	}
	free_backlog(send->data);
}

static bool send_found(struct backlog *backlog, unsigned place)
{
	struct raft *r = member_raft();
	struct follower *follower = follower_at(place);
	const struct closed_segment *segment = &backlog->segment;
	raft_index last = segment->first + segment->count - 1;
	struct raft_message message = {
		.type = RAFT_IO_APPEND_ENTRIES,
		.server_id = backlog->member,
		.server_address = r->configuration.servers[place].address,
		.append_entries = { .term = backlog->term,
				    .prev_log_index = backlog->before,
				    .prev_log_term = backlog->term_before,
				    .leader_commit = r->commit_index,
				    .entries = segment->entries + (backlog->before + 1 - segment->first),
				    .n_entries = (unsigned)((last < backlog->until ? last : backlog->until) - backlog->before) }
	};
	hold_log(follower, false);
	follower->needed = backlog->before;
	follower->has_gap = false;
	backlog->send.data = backlog;
	if (send_entries(r, place, &backlog->send, &message, after_sending) != 0) {
		return false;
	}
	follower->ungranted += memory_of_entries(message.append_entries.entries, follower->awaited - backlog->before);
	if (follower->ungranted >= GRANTED_AFTER) {
		follower->granted = raft_last_applied(r);
		follower->ungranted = 0;
	}
	follower->known_entry = follower->awaited;
	follower->known_term = segment->entries[follower->awaited - segment->first].term;
	return true;
}

static void after_reading(struct raft_io_async_work *work, int outcome)
{
	struct backlog *backlog = work->data;
	struct raft *r = member_raft();
	unsigned place;
	bool is_wanted = find_member(backlog, &place) && progressState(r, place) == PROGRESS__PROBE &&
			 progressNextIndex(r, place) == backlog->before + 1;
	if (is_wanted && outcome == FOUND && send_found(backlog, place)) {
		return;
	}
	if (is_wanted && outcome == NOT_CLOSED) {
		member_close_segment();
	} else if (is_wanted && outcome == LOST) {
		follower_at(place)->lost = backlog->before + 1;
	}
	free_backlog(backlog);
}

bool send_backlog(struct raft *r, unsigned place)
{
	struct follower *follower = follower_at(place);
	raft_index next = progressNextIndex(r, place);
	if (next == 1 || next == follower->lost) {
		return false;
	}
	if (is_awaited(r, place)) {
		hold_log(follower, false);
		follower->needed = next - 1;
		return true;
	}
	/* Segments may still have later entries that were taken back. */
	raft_index until = member_stored();
	if (follower->backlog != NULL || next > until || !can_write_log()) {
		return true;
	}
	struct backlog *backlog = malloc(sizeof *backlog);
	if (backlog == NULL) {
		return true;
	}
	*backlog = (struct backlog){ .work = { .data = backlog, .work = read_backlog },
				     .member = follower->id,
				     .term = r->current_term,
				     .before = next - 1,
				     .until = until,
				     .term_before = follower->known_entry == next - 1 ? follower->known_term : 0 };
	follower->backlog = backlog;
	if (UvAsyncWork(member_io(), &backlog->work, after_reading) != 0) {
		free_backlog(backlog);
	}
	return true;
}
