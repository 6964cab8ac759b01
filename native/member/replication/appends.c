/* Knows which entries of the log wait for this member's disk; all in the thread of the event loop.
 *
 * If entries cannot be written, libdqlite drops them and goes on. But the others may have written them meanwhile: then they are
 * committed, and it aborts. Or it has already numbered the next file, and the next start refuses that. So the process ends instead.
 */
#include "engine.h"
#include "inside.h"

#include <limits.h>
#include <stdlib.h>

static _Thread_local struct append {
	struct append *next;
	struct raft_io_append *request;
	raft_io_append_cb done;
	unsigned long long first; /* entry */
	size_t size;              /* bytes of memory that its entries take */
} *appends, *last_append; /* those under way, in the order in which they end */

static _Thread_local size_t unwritten;
static _Thread_local long long writes_since; /* ms, when the first append became the first */

unsigned long long first_unwritten(void)
{
	return appends == NULL ? ULLONG_MAX : appends->first;
}

size_t unwritten_bytes(void)
{
	return unwritten;
}

long long write_duration_ms(void)
{
	return appends == NULL ? 0 : now_ms() - writes_since;
}

static void finish_append(struct raft_io_append *request, int status)
{
	if (!is_member_stopping()) {
		end_on_error(status, "the disk returned an error for a write to the log");
	}
	struct append **place = &appends, *before = NULL;
	while ((*place)->request != request) { /* a stop cancels later ones first */
		before = *place;
		place = &before->next;
	}
	struct append *append = *place;
	raft_io_append_cb done = append->done;
	*place = append->next;
	if (append == last_append) {
		last_append = before;
	}
	unwritten -= append->size;
	writes_since = now_ms();
	free(append);
	/* A stop cancels the writes that have not begun. libdqlite would take their entries back, and abort if a quorum has committed them.
	 * It uses the log no more by then, and the next start gets the entries from the leader.
	 */
	done(request, is_member_stopping() ? 0 : status);
	send_waiting();
}

int __wrap_UvAppend(struct raft_io *io, struct raft_io_append *request, const struct raft_entry *entries, unsigned count,
		    raft_io_append_cb done)
{
	struct append *append = malloc(sizeof *append);
	if (append == NULL) {
		return end_on_error(RAFT_NOMEM, "out of memory");
	}
	int rc = UvAppend(io, request, entries, count, finish_append);
	if (rc != 0) {
		free(append);
		return end_on_error(rc, "the disk returned an error for a write to the log");
	}
	*append = (struct append){ NULL, request, done, raft_last_index(member_raft()) - count + 1, memory_of_entries(entries, count) };
	unwritten += append->size;
	if (appends == NULL) {
		writes_since = now_ms();
	}
	*(last_append == NULL ? &appends : &last_append->next) = append;
	last_append = append;
	note_busy(member_raft());
	return 0;
}
