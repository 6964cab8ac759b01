/* The load of the databases: see load.c. All of it is for the event loop. */
#ifndef DQLITE_MEMBER_LOAD_H
#define DQLITE_MEMBER_LOAD_H

#include "store/store.h"

enum { MAX_BUSIEST = 20 }; /* databases that are reported by name */

/* What is counted: first the times, which add up over the connections, and then the events. */
enum figure {
	LOCK_HELD,
	LOCK_IDLE,      /* it is held, and no statement of its holder runs */
	LOCK_AVOIDABLE, /* the same, in a transaction that begin=concurrent could help */
	LOCK_WAIT,      /* for the write lock, a row or the turn */
	TURN_WAIT,
	TIMES,
	COUNTED_COMMITS = TIMES,
	COUNTED_READS,
	COUNTED_WRITES,
	COUNTED_BUSY,
	FIGURES
};

/* What a connection does with the write lock, as a set of the times that run for it. */
enum lock_use {
	LACKS_LOCK = 0,
	RUNS_WITH_LOCK = 1 << LOCK_HELD,
	IDLES_WITH_LOCK = RUNS_WITH_LOCK | 1 << LOCK_IDLE,
	IDLES_AVOIDABLY = IDLES_WITH_LOCK | 1 << LOCK_AVOIDABLE,
	WAITS_FOR_LOCK = 1 << LOCK_WAIT,
	WAITS_FOR_TURN = WAITS_FOR_LOCK | 1 << TURN_WAIT
};

/* The statements that a request has completed so far. The thread that runs them adds to it. */
struct statement_counts {
	unsigned reads, writes;
};

/* Times are in seconds. `counters` run from the member's start; `rates` are for a second, over the last 5 to 10. */
struct figures {
	double counters[FIGURES], rates[FIGURES];
};

void count_events(struct store *s, enum figure figure, long long count);
void note_lock_use(struct connection *c, enum lock_use use);
/* The client gets an answer: count the statements of its request. */
void count_request_load(struct connection *c, bool is_busy);
/* The figures of a database; with NULL, those of all. */
struct figures figures_of(const struct store *s);
/* Higher for a busier database. */
double rank_of(const struct figures *f);
/* One of the busiest databases, for a place below MAX_BUSIEST; or NULL. */
const struct store *busiest_store(int place);
/* The database is freed. */
void forget_load(struct store *s);

#endif
