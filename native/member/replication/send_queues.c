/* Limits the messages that wait for the connection to another member; all in the thread of the event loop.
 *
 * The connection to a frozen member stays open, and would gather heartbeats for ever. flow_control.c limits the entries among them.
 */
#include "engine.h"
#include "inside.h"

#include <stdlib.h>

enum { MAX_QUEUED = 4096 }; /* messages for one link */

/* It exists while it has messages. */
struct send_queue {
	struct send_queue *next;
	raft_id link;
	unsigned length;
};

struct queued_message {
	struct raft_io_send send;
	struct send_queue *queue;
	struct raft_io_send *request; /* NULL if nobody waits for the outcome */
	raft_io_send_cb done;
};

static struct send_queue *queues;
static __typeof__(((struct raft_io *)NULL)->send) send_unlimited;

static struct send_queue **place_of_queue(raft_id link)
{
	struct send_queue **place = &queues;
	while (*place != NULL && (*place)->link != link) {
		place = &(*place)->next;
	}
	return place;
}

/* Return NULL if the link's queue is full, or without memory. */
static struct queued_message *enqueue(raft_id link)
{
	struct send_queue **place = place_of_queue(link);
	struct queued_message *queued = *place != NULL && (*place)->length >= MAX_QUEUED ? NULL : malloc(sizeof *queued);
	if (queued == NULL || (*place == NULL && (*place = calloc(1, sizeof **place)) == NULL)) {
		free(queued);
		return NULL;
	}
	queued->queue = *place;
	queued->queue->link = link;
	queued->queue->length++;
	return queued;
}

static void dequeue(struct queued_message *queued)
{
	struct send_queue *queue = queued->queue;
	if (--queue->length == 0) {
		*place_of_queue(queue->link) = queue->next;
		free(queue);
	}
	free(queued);
}

static void after_sending(struct raft_io_send *send, int status)
{
	struct queued_message *queued = CONTAINER_OF(send, struct queued_message, send);
	struct raft_io_send *request = queued->request;
	raft_io_send_cb done = queued->done;
	note_delivery(queued->queue->link, status == 0);
	dequeue(queued);
	if (done != NULL) {
		done(request, status);
	}
}

/* Raft copes with a lost message. But libdqlite gives up if it cannot send an answer, so that is dropped without an error. */
static int drop_message(struct raft_io_send *request, const struct raft_message *message, raft_io_send_cb done)
{
	if (message->type != RAFT_IO_APPEND_ENTRIES_RESULT && message->type != RAFT_IO_REQUEST_VOTE_RESULT) {
		return RAFT_NOCONNECTION;
	}
	if (done != NULL) {
		done(request, RAFT_NOCONNECTION);
	}
	return 0;
}

static int send_limited(struct raft_io *io, struct raft_io_send *request, const struct raft_message *message, raft_io_send_cb done)
{
	struct queued_message *queued = enqueue(message->server_id);
	if (queued == NULL) {
		return drop_message(request, message, done);
	}
	queued->request = request;
	queued->done = done;
	int rc = send_unlimited(io, &queued->send, message, after_sending);
	if (rc != 0) {
		dequeue(queued);
	}
	return rc;
}

void send_or_drop(struct raft *r, const struct raft_message *message)
{
	send_limited(r->io, NULL, message, NULL);
}

void limit_send_queues(struct raft *r)
{
	send_unlimited = r->io->send;
	r->io->send = send_limited;
}
