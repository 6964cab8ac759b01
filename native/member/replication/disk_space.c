/* Lets the leader know how much room the disks of the other members have.
 *
 * They add a word to an answer now and then. libdqlite refuses such an answer, so only a leader gets it that has asked for it in
 * the same term (freshness.c). All but what concerns the member's own disk belongs to the thread of the event loop.
 */
#include "engine.h"
#include "inside.h"

#include <limits.h>
#include <sys/statvfs.h>

enum {
	TELL_MS = 100,   /* between two answers with that word */
	VALID_MS = 3000, /* for which it counts: a member that is away gets no log */
	PREAMBLE = 2 * WORD, /* the type of a message, and the size of its header */
	RESULT = 4 * WORD
};

static atomic_llong own = LLONG_MAX;
static atomic_llong reserved;
static _Thread_local raft_term asked_in;
static _Thread_local long long told_at;
static _Thread_local long long received = -1; /* with the answer that is handled next */

void member_note_room(long long available, long long reserve)
{
	atomic_store(&reserved, reserve);
	atomic_store(&own, available > reserve ? available - reserve : 0);
}

void note_room_wanted(unsigned long long term)
{
	asked_in = term;
}

void add_room(const struct raft_message *message, struct uv_buf_t *header)
{
	const struct raft_append_entries_result *result = &message->append_entries_result;
	/* A refusal may go to the leader of an earlier term. */
	if (message->type != RAFT_IO_APPEND_ENTRIES_RESULT || header->len != PREAMBLE + RESULT || result->term != asked_in ||
	    result->rejected != 0 || now_ms() - told_at < TELL_MS) {
		return;
	}
	char *longer = raft_realloc(header->base, header->len + WORD);
	if (longer != NULL) {
		memcpy(longer + WORD, &(uint64_t){ RESULT + WORD }, WORD);
		memcpy(longer + header->len, &(long long){ atomic_load(&own) }, WORD);
		*header = uv_buf_init(longer, (unsigned)header->len + WORD);
		told_at = now_ms();
	}
}

void take_room(uint16_t type, struct uv_buf_t *header)
{
	received = -1;
	if (type == RAFT_IO_APPEND_ENTRIES_RESULT && header->len == RESULT + WORD) {
		memcpy(&received, header->base + RESULT, WORD);
		header->len = RESULT;
	}
}

void note_room_of(unsigned long long id)
{
	if (received >= 0) {
		struct follower *follower = follower_of(id);
		follower->room = received;
		follower->room_at = now_ms();
	}
}

long long room_of(unsigned long long id)
{
	const struct follower *follower = follower_of(id);
	return follower->room_at != 0 && now_ms() - follower->room_at < VALID_MS ? follower->room : LLONG_MAX;
}

long long own_room(long long needed)
{
	long long room = atomic_load(&own);
	if (needed > room) { /* perhaps because of a file that has gone since, such as that of a large sort */
		struct statvfs disk;
		await_closing();
		if (statvfs(member_folder(), &disk) == 0) {
			room = (long long)disk.f_bavail * (long long)disk.f_frsize - atomic_load(&reserved);
		}
	}
	return room > 0 ? room : 0;
}
