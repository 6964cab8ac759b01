/* Finds clients that have stalled in mid-message. Disconnects those whose unread answers keep the messages of others out.
 *
 * All of this happens in the thread of the event loop.
 */
#include "engine.h"
#include "server.h"
#include "statements/messages.h"

#include <stdio.h>

enum {
	LOOK_MS = 250,
	MIN_PROGRESS = 16 << 10, /* bytes */
	READER_LOOKS = 8,
	FREED_PART = 4,          /* of the limit, after which further readers keep their connections for now */
};

/* It counts looks instead of time, so that a stall of the member is not blamed on its clients. */
bool has_stalled(struct progress *p, size_t left, int looks)
{
	long long now = now_ms();
	if (left > p->left || p->left - left >= MIN_PROGRESS) {
		*p = (struct progress){ .left = left, .looked_at = now };
	} else if (now - p->looked_at >= LOOK_MS) {
		p->looked_at = now;
		p->idle_looks++;
	}
	return p->idle_looks >= looks;
}

static void end_if_stalled(struct traffic *traffic, int socket, void *freed)
{
	const struct conn *conn = traffic->conn;
	bool is_sending = conn->transport.write_cb != NULL; /* else another thread may be filling the buffer */
	long long size = is_sending ? large_size_of(&conn->read) + large_size_of(&conn->write) : 0;
	if (size == 0) {
		traffic->reading = (struct progress){ 0 };
	} else if (has_stalled(&traffic->reading, unsent_bytes(conn->transport.stream), READER_LOOKS) &&
		   *(long long *)freed < memory_for_messages() / FREED_PART) {
		if (can_log()) {
			fprintf(stderr, "<30>%s is disconnected: it does not read its answer, and other clients need that memory\n",
				peer_address(socket));
		}
		traffic->reading = (struct progress){ 0 };
		*(long long *)freed += size;
		shutdown(socket, SHUT_RDWR);
	}
}

void end_stalled_readers(void)
{
	static long long looked_at;
	if (are_messages_kept_out() && now_ms() - looked_at >= LOOK_MS) {
		each_peer(end_if_stalled, &(long long){ 0 });
		looked_at = now_ms();
	}
}
