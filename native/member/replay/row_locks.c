/* Lets concurrent transactions wait for a hot row instead of failing. All but note_conflict() runs in the event loop.
 *
 * For a while after a statement has met a conflict, transactions that send its text with the same values queue up. For an ORM's SELECT
 * by key, that is a row lock. It is only a hint: the next in the queue takes it when its lease is over, which also ends a deadlock, and
 * a request that has waited for long goes on without it.
 */
#include "common/wire.h"
#include "inside.h"

#include <limits.h>
#include <stdlib.h>

enum {
	PLACES = 256,        /* for hot rows; a new one may replace another */
	HOT_MS = 60000,
	LEASE_MS = 80,
	MOST_WAIT_MS = 2000, /* nor longer than half of the time for which the client lets a statement wait */
	MOST_ROW_LOCKS = 16, /* of a transaction */
	MOST_BYTES = 16384   /* of a request */
};

/* The first one of a row in the list holds it, unless it still waits. */
struct row_lock {
	struct raft_timer timer; /* the first field, so that its callback finds the others */
	struct row_lock *next;
	struct connection *connection; /* NULL if its database was closed while it waited */
	uint64_t row;                  /* 0 if it is in no queue */
	long long since;               /* ms: it waits, or holds the row */
	long long deadline;            /* ms; 0 unless it waits */
	struct request_call call;
};

static struct { atomic_ullong row; atomic_llong until; } hot[PLACES];
static atomic_llong last_hot_until;
static struct row_lock *locks;
static bool is_resuming;

static uint64_t row_of(struct connection *c, const char *text, const char *values, size_t size)
{
	return (mix_bits(hash_of(text, strlen(text)) + (uintptr_t)c->view->store) ^ hash_of(values, size)) | (uint64_t)1 << 63;
}

void note_conflict(struct connection *c, const struct entry *e)
{
	uint64_t row = row_of(c, text_of_entry(e), (const char *)(e + 1), e->values_size);
	hot[row % PLACES].row = row;
	hot[row % PLACES].until = last_hot_until = now_ms() + HOT_MS;
}

/* What the request asks for if that is hot, else 0. */
static uint64_t hot_row_of(struct connection *c, const struct request_call *call)
{
	struct cursor body = call->request->cursor;
	struct request_query_sql query; /* EXEC_SQL has the same fields */
	struct tuple_decoder values;
	int format = call->schema == DQLITE_REQUEST_PARAMS_SCHEMA_V0 ? TUPLE__PARAMS : TUPLE__PARAMS32;
	if (now_ms() > last_hot_until || (call->type != EXEC_SQL && call->type != QUERY_SQL) || body.cap > MOST_BYTES ||
	    request_query_sql__decode(&body, &query) != 0 || tuple_decoder__init(&values, 0, format, &body) != 0) {
		return 0;
	}
	uint64_t row = row_of(c, query.sql, body.p, values.n == 0 ? 0 : body.cap);
	return hot[row % PLACES].row == row && hot[row % PLACES].until >= now_ms() ? row : 0;
}

/* --- the queues ----------------------------------------------------------------------------------- */

static struct row_lock *first_from(struct row_lock *lock, uint64_t row)
{
	while (lock != NULL && lock->row != row) {
		lock = lock->next;
	}
	return lock;
}

static struct row_lock *first_waiter(uint64_t row)
{
	struct row_lock *first = first_from(locks, row);
	return first == NULL || first->deadline != 0 ? first : first_from(first->next, row);
}

static void review(struct raft_timer *timer);

/* Without memory for a timer, the request would never be answered. */
static void review_at(struct row_lock *lock, long long time)
{
	if (lock != NULL && !is_member_stopping()) {
		long long ms = time - now_ms();
		raft_timer_stop(member_raft(), &lock->timer);
		if (raft_timer_start(member_raft(), &lock->timer, ms > 0 ? (uint64_t)ms : 0, 0, review) != 0 && lock->connection != NULL) {
			shutdown(lock->connection->socket, SHUT_RDWR);
		}
	}
}

/* The next one goes on by a timer, since libdqlite may be in the middle of something. */
static void leave_queue(struct row_lock *lock)
{
	uint64_t row = lock->row;
	lock->row = 0;
	if (row != 0) {
		review_at(first_waiter(row), 0);
	}
}

static void remove_lock(struct row_lock *lock)
{
	struct row_lock **place = &locks;
	while (*place != lock) {
		place = &(*place)->next;
	}
	*place = lock->next;
	leave_queue(lock);
	raft_timer_stop(member_raft(), &lock->timer);
	if (lock->connection != NULL) {
		lock->connection->replay->row_locks--;
	}
	free(lock);
}

/* The last holder's commit may be unconfirmed. After a replay, the statement runs on the newest version. */
static void grant(struct row_lock *lock)
{
	lock->since = now_ms();
	lock->deadline = 0;
	review_at(first_waiter(lock->row), 0);
	if (phase_of(lock->connection) == IS_RECORDING && !holds_lock(lock->connection)) {
		park(lock->connection);
	}
}

static void fail(struct row_lock *lock, unsigned code, const char *text)
{
	struct request_call call = lock->call;
	remove_lock(lock);
	call.request->schema = call.schema;
	call.respond(call.request, 0, (uint8_t)write_failure(call.buffer, code, text), 0);
}

static void resume(struct request_call call)
{
	struct conn *client = call.request->data;
	note_request();
	note_stream(client->transport.stream);
	is_resuming = true;
	int rc = call.pass(call.gateway, call.request, call.type, call.schema, call.buffer, call.respond);
	is_resuming = false;
	if (rc != 0) {
		conn__stop(client); /* as for any request that cannot be decoded */
	}
}

static void review(struct raft_timer *timer)
{
	struct row_lock *lock = (struct row_lock *)timer;
	raft_timer_stop(member_raft(), timer);
	if (lock->connection == NULL) {
		fail(lock, SQLITE_IOERR_NOT_LEADER, "not leader");
		return;
	}
	struct row_lock *holder = first_from(locks, lock->row);
	struct request_call call = lock->call;
	long long now = now_ms();
	long long free_at = first_waiter(lock->row) != lock ? LLONG_MAX : holder == lock ? now : holder->since + LEASE_MS;
	if (now < free_at && now < lock->deadline) {
		review_at(lock, free_at < lock->deadline ? free_at : lock->deadline);
		return;
	}
	lock->connection->run->waited = (unsigned)(now - lock->since);
	statement_rests(lock->connection, false);
	if (now < free_at) {
		remove_lock(lock);
	} else {
		holder->row = holder == lock ? holder->row : 0;
		grant(lock);
	}
	resume(call);
}

/* NULL if the transaction has asked for that row before. */
static struct row_lock *join_queue(struct connection *c, uint64_t row, const struct request_call *call)
{
	struct row_lock **end = &locks;
	while (*end != NULL && ((*end)->row != row || (*end)->connection != c)) {
		end = &(*end)->next;
	}
	if (*end != NULL || (*end = malloc(sizeof **end)) == NULL) {
		return NULL;
	}
	**end = (struct row_lock){ .connection = c, .row = row, .since = now_ms(), .call = *call };
	c->replay->row_locks++;
	return *end;
}

bool waits_for_row(struct connection *c, const struct request_call *call)
{
	bool may_wait = (phase_of(c) == IS_RECORDING || is_parked(c)) && c->replay->row_locks < MOST_ROW_LOCKS && !is_resuming;
	uint64_t row = may_wait && can_write_log() ? hot_row_of(c, call) : 0;
	struct row_lock *lock = row == 0 ? NULL : join_queue(c, row, call);
	if (lock != NULL && first_from(locks, row) == lock) {
		grant(lock);
	} else if (lock != NULL) {
		unsigned patience = c->run->patience != 0 ? c->run->patience : c->leader->db->config->busy_timeout;
		lock->deadline = lock->since + (patience / 2 < MOST_WAIT_MS ? patience / 2 : MOST_WAIT_MS);
		review_at(lock, 0);
		atomic_store(&c->run->idle_since, 0);
	}
	return lock != NULL && lock->deadline != 0;
}

void release_rows(struct connection *c)
{
	for (struct row_lock *lock = locks, *next; lock != NULL && c->replay->row_locks > 0; lock = next) {
		next = lock->next;
		if (lock->connection == c && lock->deadline == 0) {
			remove_lock(lock);
		} else if (lock->connection == c) { /* its database is being closed */
			lock->connection = NULL;
			c->replay->row_locks--;
			leave_queue(lock);
			review_at(lock, 0);
		}
	}
}

void cancel_row_wait(sqlite3_int64 session)
{
	struct row_lock *lock = locks;
	while (lock != NULL && (lock->deadline == 0 || lock->connection == NULL || lock->connection->session != session)) {
		lock = lock->next;
	}
	if (lock != NULL) {
		statement_rests(lock->connection, false);
		fail(lock, MEMBER_ENDED, CANCELLED_TEXT);
	}
}

void drop_row_wait(struct gateway *g)
{
	struct row_lock *lock = locks;
	while (lock != NULL && (lock->deadline == 0 || lock->call.gateway != g)) {
		lock = lock->next;
	}
	if (lock != NULL) {
		remove_lock(lock);
	}
}
