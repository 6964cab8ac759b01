/* Answers WAIT requests when the version of their tables differs from the client's (protocol.md, 2.11; replication/changes.c).
 *
 * A request that waits takes no thread and no snapshot. Its own timer answers it, also after a change: an answer that cannot be sent
 * closes the connection, which must not happen while an entry is applied. Everything runs in the thread of the event loop.
 *
 * A deposed leader sees no changes. So an answer needs the lease, or else the read index, unless a commit has just caused it.
 */
#include "common/wire.h"
#include "engine.h"
#include "server.h"

#include <stdlib.h>

enum { MAX_WAIT_MS = 10000 }; /* of one request: meanwhile libdqlite does not notice that the client has gone */

struct change_wait {
	struct watch watch;
	uint64_t after; /* the client's version */
	struct raft_timer timer;
	struct connection *connection;
	struct handle *request;
	handle_cb respond;
	struct read_wait majority;
	enum { UNCONFIRMED, CONFIRMING, CONFIRMED } leadership;
};

/* Whether the connection can learn of changes; else the reason is in `out`. */
static bool can_watch(struct connection *c, struct buffer *out)
{
	if (!leads_fully()) {
		write_failure(out, SQLITE_IOERR_NOT_LEADER, "not leader");
	} else if (c == NULL || atomic_load(&c->commit->is_removed)) {
		write_failure(out, SQLITE_NOTFOUND, "no database opened");
	} else if (!track_changes(c->view->store)) {
		write_failure(out, SQLITE_NOMEM, sqlite3_errstr(SQLITE_NOMEM));
	} else {
		return true;
	}
	return false;
}

static struct table_version version_for(const struct change_wait *wait)
{
	struct table_version found = version_of(wait->connection->view->store, &wait->watch.tables);
#ifdef DQLITE_NEW_TERM_WAKES_NOBODY /* a fault that the tests have to find */
	found.version = wait->after != 0 && found.version == found.schema_version ? wait->after : found.version;
#endif
	return found;
}

/* Return the type of the response. */
static int write_version(struct buffer *out, struct table_version found)
{
	memcpy(buffer__advance(out, sizeof found), &found, sizeof found);
	return RESULT;
}

static void stop_confirming(struct change_wait *wait)
{
	if (wait->leadership == CONFIRMING) {
		end_read_wait(&wait->majority);
	}
}

/* Send what is in the request's buffer. That may close the connection, so it comes last. */
static void finish(struct change_wait *wait, int type)
{
	stop_confirming(wait);
	end_watch(&wait->watch);
	raft_timer_stop(member_raft(), &wait->timer);
	wait->connection->change_wait = NULL;
	wait->respond(wait->request, 0, (uint8_t)type, 0);
	free(wait);
}

static void send_version(struct change_wait *wait)
{
	struct buffer *out = wait->request->buffer;
	finish(wait, can_watch(wait->connection, out) ? write_version(out, version_for(wait)) : FAILURE);
}

/* Without a confirmation this member does not lead, for which can_watch() refuses. */
static void after_majority(struct read_wait *majority, bool is_confirmed)
{
	(void)is_confirmed;
	struct change_wait *wait = CONTAINER_OF(majority, struct change_wait, majority);
	wait->leadership = CONFIRMED;
	send_version(wait);
}

static void answer(struct raft_timer *timer)
{
	struct change_wait *wait = CONTAINER_OF(timer, struct change_wait, timer);
	if (wait->leadership == CONFIRMED || has_lease()) {
		send_version(wait);
		return;
	}
	wait->leadership = CONFIRMING;
	wait->majority = (struct read_wait){ .done = after_majority, .takes_lease = true };
	begin_read_wait(&wait->majority);
}

/* A member that steps down or stops has no timers, but closes all connections. */
static void answer_after(struct change_wait *wait, unsigned long long ms)
{
	raft_timer_stop(member_raft(), &wait->timer);
	if (can_write_log()) {
		raft_timer_start(member_raft(), &wait->timer, ms, 0, answer);
	}
}

static void on_change(struct watch *watch)
{
	struct change_wait *wait = CONTAINER_OF(watch, struct change_wait, watch);
	stop_confirming(wait);
	wait->leadership = CONFIRMED;
	answer_after(wait, 0);
}

int handle_wait(struct gateway *g, struct handle *request, struct buffer *out, handle_cb respond)
{
	unsigned long long after, ms;
	struct tables tables = { 0 };
	if (!take_number(&request->cursor, &after) || !take_number(&request->cursor, &ms)) {
		return SQLITE_ERROR; /* libdqlite closes the connection */
	}
	for (const char *name; request->cursor.cap > 0; add_table(&tables, name)) {
		if (!take_text(&request->cursor, &name)) {
			return SQLITE_ERROR;
		}
	}
	request->schema = 0;
	request->buffer = out;
	struct connection *c = g->leader == NULL ? NULL : connection_of(g->leader->conn);
	struct change_wait wait = { { tables, .changed = on_change }, after, .connection = c, .request = request, .respond = respond };
	if (!can_watch(c, out)) {
		respond(request, 0, FAILURE, 0);
		return 0;
	}
	ms = version_for(&wait).version != after ? 0 : ms;
	if (ms == 0 && has_lease()) {
		respond(request, 0, (uint8_t)write_version(out, version_for(&wait)), 0);
	} else if ((c->change_wait = malloc(sizeof *c->change_wait)) == NULL) {
		respond(request, 0, (uint8_t)write_failure(out, SQLITE_NOMEM, sqlite3_errstr(SQLITE_NOMEM)), 0);
	} else {
		*c->change_wait = wait;
		begin_watch(c->view->store, &c->change_wait->watch);
		answer_after(c->change_wait, ms < MAX_WAIT_MS ? ms : MAX_WAIT_MS);
	}
	return 0;
}

static void fail_wait(struct connection *c, unsigned code, const char *text)
{
	if (c->change_wait != NULL) {
		finish(c->change_wait, write_failure(c->change_wait->request->buffer, code, text));
	}
}

struct search {
	sqlite3_int64 session;
	struct connection *found;
};

static bool find_waiter(struct connection *c, void *search)
{
	struct search *s = search;
	s->found = c->session == s->session && c->change_wait != NULL ? c : NULL;
	return s->found != NULL;
}

void cancel_change_wait(sqlite3_int64 session)
{
	struct search search = { session, NULL };
	each_connection(find_waiter, &search);
	if (search.found != NULL) {
		fail_wait(search.found, MEMBER_ENDED, "the wait for a change was cancelled");
	}
}

void end_change_wait(struct connection *c)
{
	fail_wait(c, SQLITE_IOERR_NOT_LEADER, "not leader");
}
