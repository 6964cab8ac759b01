/* What a transaction has read and changed, as far as that decides who waits for whom, and in which order transactions may commit. */
#ifndef DQLITE_MEMBER_FOOTPRINT_H
#define DQLITE_MEMBER_FOOTPRINT_H

#include "common/member.h"

#define NO_KEY INT64_MIN
#define ALL_KEYS INT64_MAX

enum { MAX_TABLES = 64 };

/* Rows and unique values are known by hashes, whose lowest bits tell which they are. So none is 0. */
enum lock_kind { ROW_LOCK = 1, VALUE_LOCK = 2, TRANSACTION_LOCK = 3, LOCK_KINDS = 4 };

struct table_use {
	uint64_t table;                /* the hash of its name */
	sqlite3_int64 highest_read;    /* key; ALL_KEYS after a scan, NO_KEY without a read */
	sqlite3_int64 lowest, highest; /* of the inserted keys; ALL_KEYS and NO_KEY without any */
	sqlite3_int64 first_chosen;    /* the lowest of those that the member has chosen; ALL_KEYS without any */
	bool has_hidden_key;           /* its primary key is not the rowid */
	bool is_written;               /* by a statement or its triggers, even if no row has changed */
	bool has_changes;              /* of rows that were there before */
	bool has_more_rows;            /* than `locks` has room for */
};

struct footprint {
	struct table_use tables[MAX_TABLES];
	int table_count;
	uint64_t *locks; /* a hash table with `room` places */
	size_t lock_count, room;
	sqlite3_int64 first_time, last_time; /* that its statements have asked for; 0 if none has */
	bool names_rowid;                    /* so hidden keys count, too */
	bool reads_for_update;               /* it has run BEGIN IMMEDIATE, which is how FOR UPDATE locks rows */
	bool is_incomplete;                  /* it may have read and changed anything */
	bool has_unknown_changes;            /* so it is incomplete; one that only lacks some reads has none */
};

static inline uint64_t lock_of(uint64_t hash, enum lock_kind kind)
{
	return hash * LOCK_KINDS + kind;
}

static inline sqlite3_int64 higher(sqlite3_int64 a, sqlite3_int64 b)
{
	return a > b ? a : b;
}

static inline sqlite3_int64 lower(sqlite3_int64 a, sqlite3_int64 b)
{
	return a < b ? a : b;
}

/* NULL if the table is not used. */
const struct table_use *find_table(const struct footprint *f, uint64_t table);
/* Add the table if need be. */
struct table_use *use_table(struct footprint *f, uint64_t table);
bool has_lock(const struct footprint *f, uint64_t lock);
/* False if there is no room. */
bool add_lock(struct footprint *f, uint64_t lock);
void add_time(struct footprint *f, sqlite3_int64 time);
void merge_footprint(struct footprint *into, const struct footprint *from);
void clear_footprint(struct footprint *f);
bool has_chosen_keys(const struct footprint *f);

/* A lock that both have, else 0. */
uint64_t common_lock(const struct footprint *a, const struct footprint *b, enum lock_kind kind);
/* Whether `committed` has changed or locked a row that `open` has changed, or a footprint cannot rule that out. */
bool may_share_row(const struct footprint *committed, const struct footprint *open);
/* Whether they change the same row, or one reads a table into which the other inserts. */
bool are_dependent(const struct footprint *a, const struct footprint *b);
/* Whether `later` has inserted a higher key than one that the member has chosen for `earlier`. */
bool has_later_key(const struct footprint *later, const struct footprint *earlier);

#endif
