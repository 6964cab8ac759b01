/* For the files of this folder: probes, the promises that answer them, and the lease (README.md). */
#ifndef DQLITE_MEMBER_LEASE_H
#define DQLITE_MEMBER_LEASE_H

#include "replication.h"

struct follower;
struct raft_append_entries;
struct raft_append_entries_result;
struct raft_server;
struct raft_timeout_now;

/* lease.c */
struct promises {          /* that a follower gives: see lease.c. Times are in ns */
	long long usual;       /* their length, unless a long one is asked for; 0 if it gives none */
	long long bound_until; /* it certainly does not vote until then */
	long long renewed_at;  /* when the leader last asked for one by the side link */
	long long late_since;  /* all have taken long to arrive since then; 0 if the last one has not */
	bool is_distant;       /* that has lasted for a while */
};
bool needs_long_promise(const struct raft *r, const struct follower *follower);
/* The leader has the answer to a probe that it sent at that time, in ns. */
void take_promise(struct follower *follower, long long sent_at, const struct raft_append_entries_result *result);
/* The leader tells another member to stand. */
void note_transfer(const struct raft_timeout_now *order);

/* promise.c */
#define NS_PER_MS 1000000LL
enum { MAX_PROMISE_MS = 5000 };
/* The `prev_log_term` of a probe that asks for a long promise. */
#define ASKS_LONG_PROMISE LEAST_PROBE
/* Above LEAST_PROBE, the `last_log_index` of an answer has the ms of this promise in so many bits, and over them those of a usual one. */
enum { PROMISE_BITS = 16 };
unsigned usual_promise_ms(const struct raft *r);
/* The last process may have promised something just before its end. Call it before Raft starts. */
void keep_earlier_promise(const struct raft *r);
/* This member has got a probe of its leader: it promises, and adds that to the answer. */
void make_promise(const struct raft *r, const struct raft_append_entries *probe);
void tell_promise(struct raft_append_entries_result *result);
/* Whether its promise lets it stand for election now. */
bool may_stand(const struct raft *r);

/* promise_file.c; all lengths are in ms */
unsigned read_promise_file(void);
/* The longest promise that the next start would keep. */
unsigned recorded_promise_ms(void);
/* Begin to change that, unless a change is under way. A shorter length holds at once. */
void record_promise(unsigned ms);

/* read_index.c */
#define LEAST_PROBE (1ULL << 62)
/* Whether this member leads, and has applied all that is committed. */
bool has_applied_all(struct raft *r);
/* Return its number. */
unsigned long long send_probe(struct raft *r, const struct raft_server *voter, unsigned long long link);
/* Return whether this answers a probe of this leader; libdqlite must not get it then. */
bool take_probe_answer(struct raft *r, unsigned long long id, const struct raft_append_entries_result *result);

#endif
