/* Counts the commits and statements of each database, and the time for which its write lock is held and waited for.
 *
 * Nothing here looks at all databases: the sum has counters of its own, and a database enters the list of the busiest ones
 * when it is used. The members' own databases are left out.
 */
#include "replication.h"

#include <stdlib.h>

enum { US = 1000000, PERIOD = 5 * US };

struct load {
	long long period_end;      /* us */
	long long running[TIMES];  /* for how many connections each time runs */
	long long counts[FIGURES]; /* of a time: the sum of its ends, less that of its starts */
	long long at_period[FIGURES], at_last_period[FIGURES]; /* the values at their starts */
};

static struct load total;
static const struct store *busiest[MAX_BUSIEST];

static long long now_us(void)
{
	return boot_ns() / 1000;
}

/* `time` is not before its last change. */
static long long value_at(const struct load *l, int figure, long long time)
{
	return l->counts[figure] + (figure < TIMES ? l->running[figure] * time : 0);
}

/* Periods begin at multiples of their length, so all databases have the same ones. Only the last two matter. */
static void end_periods(struct load *l, long long now)
{
	long long start = now - now % PERIOD;
	for (int i = 0; i < FIGURES; i++) {
		l->at_last_period[i] = l->period_end == start ? l->at_period[i] : value_at(l, i, start - PERIOD);
		l->at_period[i] = value_at(l, i, start);
	}
	l->period_end = start + PERIOD;
}

struct figures figures_of(const struct store *s)
{
	struct figures f = { 0 };
	struct load *l = s == NULL ? &total : s->load;
	long long now = now_us();
	if (l == NULL) {
		return f;
	}
	struct load copy = *l; /* the end of its period is left to advance() */
	if (now >= copy.period_end) {
		end_periods(&copy, now);
	}
	double seconds = (double)(PERIOD + now % PERIOD) / US;
	for (int i = 0; i < FIGURES; i++) {
		double unit = i < TIMES ? US : 1;
		long long value = value_at(&copy, i, now);
		f.counters[i] = (double)value / unit;
		f.rates[i] = (double)(value - copy.at_last_period[i]) / unit / seconds;
	}
	return f;
}

/* A statement counts as 10 us of the lock. */
double rank_of(const struct figures *f)
{
	return f->rates[LOCK_HELD] + f->rates[LOCK_WAIT] + (f->rates[COUNTED_READS] + f->rates[COUNTED_WRITES]) * 1e-5;
}

static double rank_of_store(const struct store *s)
{
	struct figures f = figures_of(s);
	return rank_of(&f);
}

/* Let it replace the least busy one of the list, if it is busier. */
static void offer_as_busiest(const struct store *s)
{
	double lowest = rank_of_store(s);
	if (lowest == 0) {
		return;
	}
	int place = -1;
	for (int i = 0; i < MAX_BUSIEST; i++) {
		if (busiest[i] == s) {
			return;
		}
		double rank = busiest[i] == NULL ? -1 : rank_of_store(busiest[i]);
		if (rank < lowest) {
			lowest = rank;
			place = i;
		}
	}
	if (place >= 0) {
		busiest[place] = s;
	}
}

static bool begin_period(struct store *s, long long now)
{
	if (s->load == NULL && (is_clusters_own(s->name) || (s->load = calloc(1, sizeof *s->load)) == NULL)) {
		return false;
	}
	if (now >= total.period_end) {
		end_periods(&total, now);
	}
	end_periods(s->load, now);
	offer_as_busiest(s);
	return true;
}

/* Bring the periods of a database and of the sum up to `now`; false if the database is not counted. */
static inline bool advance(struct store *s, long long now)
{
	return (s->load != NULL && now < s->load->period_end) || begin_period(s, now);
}

void count_events(struct store *s, enum figure figure, long long count)
{
	if (count > 0 && advance(s, now_us())) {
		s->load->counts[figure] += count;
		total.counts[figure] += count;
	}
}

static void change_lock_use(struct connection *c, enum lock_use use)
{
	struct store *s = c->view->store;
	long long now = now_us();
	if (!advance(s, now)) {
		return;
	}
	for (unsigned changed = use ^ c->commit->lock_use; changed != 0; changed &= changed - 1) {
		int i = __builtin_ctz(changed), step = (use >> i & 1) != 0 ? 1 : -1;
		s->load->running[i] += step;
		s->load->counts[i] -= step * now;
		total.running[i] += step;
		total.counts[i] -= step * now;
	}
	c->commit->lock_use = use;
}

void note_lock_use(struct connection *c, enum lock_use use)
{
	if (use != c->commit->lock_use) {
		change_lock_use(c, use);
	}
}

void count_request_load(struct connection *c, bool is_busy)
{
	struct statement_counts *done = &c->commit->statements;
	if (done->reads > 0) {
		count_events(c->view->store, COUNTED_READS, done->reads);
	}
	if (done->writes > 0) {
		count_events(c->view->store, COUNTED_WRITES, done->writes);
	}
	if (is_busy) {
		count_events(c->view->store, COUNTED_BUSY, 1);
	}
	*done = (struct statement_counts){ 0 };
}

const struct store *busiest_store(int place)
{
	return busiest[place];
}

void forget_load(struct store *s)
{
	for (int i = 0; i < MAX_BUSIEST; i++) {
		busiest[i] = busiest[i] == s ? NULL : busiest[i];
	}
	free(s->load);
	s->load = NULL;
}
