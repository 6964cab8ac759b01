/* Compares the footprints of the open transactions: who has to wait for whom, and whose keys or times a commit has overtaken. */
#include "inside.h"

#include <pthread.h>

/* Of the list, and of all that `struct order` has for other connections. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct replay_state *listed; /* the concurrent transactions that have written, or asked for the time; the newest first */
static uint64_t last_number;

/* The first one from `r` on that another connection has in the same database. */
static struct replay_state *other_from(struct replay_state *r, const struct connection *c)
{
	while (r != NULL && (r == c->replay || r->connection->view->store != c->view->store)) {
		r = r->order.next;
	}
	return r;
}

#define EACH_OTHER(r, c) for (struct replay_state *r = other_from(listed, c); r != NULL; r = other_from(r->order.next, c))

bool owns_lock(const struct order *o, uint64_t lock)
{
	return has_lock(&o->held, lock) || has_lock(&o->pending, lock);
}

/* --- a transaction's own footprint ---------------------------------------------------------------- */

void begin_footprint(struct connection *c)
{
	struct order *o = &c->replay->order;
	if (!o->is_followed) {
		o->is_followed = true;
		o->pending.is_incomplete = sqlite3_txn_state(c->db, "main") != SQLITE_TXN_NONE;
		watch_writes(c, true);
	}
}

static bool is_overtaken(const struct overtakers *by, const struct footprint *pending)
{
	return by->is_dependent || are_dependent(pending, &by->footprint);
}

void accept_footprint(struct connection *c)
{
	struct order *o = &c->replay->order;
	pthread_mutex_lock(&mutex);
	o->by_key.is_dependent = is_overtaken(&o->by_key, &o->pending);
	o->by_time.is_dependent = is_overtaken(&o->by_time, &o->pending);
	merge_footprint(&o->held, &o->pending);
	if (o->lock == 0 && phase_of(c) != IS_ORDINARY && (c->replay->transaction.has_written || o->held.first_time != 0)) {
		o->lock = lock_of(++last_number, TRANSACTION_LOCK);
		o->next = listed;
		listed = c->replay;
		atomic_fetch_add(&c->view->store->concurrent, 1);
	}
	pthread_mutex_unlock(&mutex);
	clear_footprint(&o->pending);
}

static void forget_overtakers(struct overtakers *by)
{
	clear_footprint(&by->footprint);
	by->is_dependent = false;
}

void end_footprint(struct connection *c)
{
	struct order *o = &c->replay->order;
	if (!o->is_followed) {
		return;
	}
	pthread_mutex_lock(&mutex);
	for (struct replay_state **place = &listed; o->lock != 0; place = &(*place)->order.next) {
		if (*place == c->replay) {
			*place = o->next;
			o->lock = 0;
			atomic_fetch_sub(&c->view->store->concurrent, 1);
			break;
		}
	}
	pthread_mutex_unlock(&mutex);
	clear_footprint(&o->held);
	clear_footprint(&o->pending);
	forget_overtakers(&o->by_key);
	forget_overtakers(&o->by_time);
	o->requests = 0;
	o->is_followed = false;
	c->replay->request.has_released = true;
	watch_writes(c, false);
}

bool is_alone(struct connection *c)
{
	const struct order *o = &c->replay->order;
	pthread_mutex_lock(&mutex);
	bool is_so = other_from(listed, c) == NULL && o->by_key.footprint.table_count + o->by_time.footprint.table_count == 0;
	pthread_mutex_unlock(&mutex);
	return is_so;
}

/* --- the order of commits ------------------------------------------------------------------------- */

static void add_overtaker(struct overtakers *by, const struct footprint *overtaken, const struct footprint *committed)
{
	by->is_dependent |= are_dependent(overtaken, committed);
	merge_footprint(&by->footprint, committed);
}

void note_overtaking(struct connection *c)
{
	const struct footprint *committed = &c->replay->order.held;
	if (!c->replay->order.is_followed) {
		return;
	}
	accept_footprint(c);
	pthread_mutex_lock(&mutex);
	EACH_OTHER(r, c) {
		struct order *o = &r->order;
		if (has_later_key(committed, &o->held)) {
			add_overtaker(&o->by_key, &o->held, committed);
		}
		if (o->held.first_time != 0 && committed->last_time > o->held.first_time) {
			add_overtaker(&o->by_time, &o->held, committed);
		}
	}
	pthread_mutex_unlock(&mutex);
}

const char *overtaken_value(struct connection *c)
{
	const struct order *o = &c->replay->order;
	pthread_mutex_lock(&mutex);
	const char *value = is_overtaken(&o->by_key, &o->pending) ? "key" : is_overtaken(&o->by_time, &o->pending) ? "time" : NULL;
	pthread_mutex_unlock(&mutex);
	return value;
}

sqlite3_int64 overtaking_time(struct connection *c)
{
	pthread_mutex_lock(&mutex);
	sqlite3_int64 time = c->replay->order.by_time.footprint.last_time;
	pthread_mutex_unlock(&mutex);
	return time;
}

void advance_times(struct connection *c, sqlite3_int64 time)
{
	struct order *o = &c->replay->order;
	pthread_mutex_lock(&mutex);
	o->held.first_time = time;
	add_time(&o->held, time);
	forget_overtakers(&o->by_time);
	pthread_mutex_unlock(&mutex);
}

sqlite3_int64 highest_reserved(struct connection *c, uint64_t table)
{
	sqlite3_int64 highest = NO_KEY;
	pthread_mutex_lock(&mutex);
	EACH_OTHER(r, c) {
		const struct table_use *use = find_table(&r->order.held, table);
		highest = use == NULL ? highest : higher(highest, use->highest);
	}
	pthread_mutex_unlock(&mutex);
	return highest;
}

/* --- what a request has to wait for --------------------------------------------------------------- */

/* Nobody waits for the rows of a transaction with later keys, which has to commit later; nor for one that cannot commit. */
static bool holds_against(const struct order *holder, const struct order *o, uint64_t lock)
{
	return lock != 0 && !holder->by_key.is_dependent &&
	       (lock == holder->lock || (has_lock(&holder->held, lock) && !has_later_key(&holder->held, &o->held)));
}

struct connection *holder_of(struct connection *c, uint64_t lock)
{
	struct connection *holder = NULL;
	pthread_mutex_lock(&mutex);
	EACH_OTHER(r, c) {
		holder = holds_against(&r->order, &c->replay->order, lock) ? r->connection : holder;
	}
	pthread_mutex_unlock(&mutex);
	return holder;
}

static bool follows(const struct order *o, const struct order *other)
{
	return has_later_key(&o->held, &other->held) || has_later_key(&o->pending, &other->held);
}

static uint64_t lock_against(const struct order *o, struct replay_state *r, enum wait_reason reason, uint64_t table)
{
	const struct order *other = &r->order;
	bool waits;
	if (reason == FOR_ROW) {
		uint64_t lock = common_lock(&o->pending, &other->held, VALUE_LOCK);
		lock = lock != 0 ? lock : common_lock(&o->pending, &other->held, ROW_LOCK);
		return holds_against(other, o, lock) ? lock : 0;
	}
	if (reason == FOR_DEPENDENT) {
		waits = follows(o, other) && (are_dependent(&o->held, &other->held) || are_dependent(&o->pending, &other->held));
	} else if (reason == FOR_EARLIER_KEY) {
		bool is_behind = other->requests <= o->requests && now_ms() - r->connection->run->writing.answered_at < BRIEF_WAIT_MS;
		waits = (is_behind || other->is_resuming) && follows(o, other) && !has_later_key(&other->held, &o->held);
	} else {
		const struct table_use *use = find_table(&other->held, table);
		waits = use != NULL && use->first_chosen != ALL_KEYS;
	}
	return waits && holds_against(other, o, other->lock) ? other->lock : 0;
}

uint64_t needed_lock(struct connection *c, enum wait_reason reason, uint64_t table)
{
	uint64_t lock = 0;
	pthread_mutex_lock(&mutex);
	EACH_OTHER(r, c) {
		lock = lock != 0 ? lock : lock_against(&c->replay->order, r, reason, table);
	}
	pthread_mutex_unlock(&mutex);
	return lock;
}
