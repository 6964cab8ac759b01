/* What the files of this folder share. */
#ifndef DQLITE_MEMBER_REPLAY_INSIDE_H
#define DQLITE_MEMBER_REPLAY_INSIDE_H

#include "engine.h"
#include "replay.h"

enum { MOST_TABLES = 32 }; /* in which a transaction reserves keys */
enum { NS_PER_MS = 1000000 };

enum phase {
	IS_ORDINARY, /* no concurrent transaction is open, or it keeps the write lock from now on */
	IS_RECORDING,
	IS_PARKED,   /* SQLite has rolled it back, and only the record has it */
	IS_REPLAYING,
	HAS_CONFLICT /* until the client sends ROLLBACK */
};

/* A statement in the record. Then come its values, their types, its text, and what it has generated and answered. */
struct entry {
	size_t size; /* with all that; 0 until the statement has ended */
	size_t values_size, value_count, text_size;
	sqlite3_int64 last_key; /* last_insert_rowid() before it */
	sqlite3_int64 time;     /* as SQLite's file systems tell it */
};

struct record {
	char *bytes;
	size_t size, room;
	size_t complete; /* bytes of the statements that have ended as a replay can repeat it */
	size_t at;       /* how far the replay is */
	bool differs;    /* the replay has got another answer */
};

/* Names in any case, each with a NUL behind it; NULL for none. */
typedef sqlite3_str *names;

/* What is known of a statement's text, for one schema. */
struct analysis {
	struct analysis *next;
	bool is_replayable;
	char *table;          /* into which it inserts, if it has `rewritten` */
	char *rewritten;      /* the INSERT with keys that the member chooses; NULL without one */
	sqlite3_stmt *lookup; /* of that table's keys */
	char text[];
};

/* What a connection knows of its functions, its schema and its statements: see analysis.c. */
struct catalog {
	bool has_functions, has_tables;
	uint32_t cookie;        /* of the schema */
	names unsafe_functions; /* that a replay must not call */
	names unsafe_tables;    /* the same for virtual tables */
	names unkeyed_tables;   /* whose keys the member cannot choose */
	struct analysis *analyses;
};

/* The keys of new rows: see keys.c. */
struct keys {
	struct replay_state *next; /* whose transaction has reserved some, too */
	int count;
	struct { uint64_t table; sqlite3_int64 highest; } reserved[MOST_TABLES];
	bool has_looked;           /* the running INSERT, for the highest key */
	sqlite3_int64 highest;     /* INT64_MIN: there is none */
};

/* Of the open concurrent transaction. */
struct transaction {
	enum phase phase;
	struct record record;
	long long cost;      /* ns of processor time that its statements have taken */
	bool has_written;
	bool was_parked;
	bool is_long;        /* the event loop has given up its replay */
	bool is_last_replay; /* it keeps the write lock afterwards */
	uint32_t cookie;     /* of the schema, when it was parked */
	bool needs_schema;   /* a statement could not be compiled since then, which another schema might change */
};

/* This layer's part of a connection. */
struct replay_state {
	struct raft_timer timer; /* for parking.c; the first field, so that its callback finds the others */
	struct connection *connection;
	struct transaction transaction;
	struct catalog catalog;
	struct keys keys;
	struct analysis *rewritten;     /* of the running statement, if that is a rewritten INSERT */
	bool is_recorded;               /* the running statement is being recorded or replayed */
	sqlite3_int64 time;             /* of that */
	int row_locks;                  /* that it holds or waits for */
	bool has_own_functions;         /* those of functions.c */
	sqlite3_int64 repeated_changes; /* rows that replays have changed */
	char conflict[sizeof ((struct connection *)NULL)->text]; /* the message of the last one */
};

extern struct counters {
	atomic_llong parked, record_bytes;                     /* now */
	atomic_llong replays, replayed_statements, conflicts; /* since the start */
} concurrent_counters;

static inline enum phase phase_of(const struct connection *c)
{
	return c->replay == NULL ? IS_ORDINARY : c->replay->transaction.phase;
}

static inline const char *text_of_entry(const struct entry *e)
{
	return (const char *)(e + 1) + e->values_size + e->value_count;
}

/* analysis.c */
/* NULL if that fails, or would take long and this is the event loop. It lasts until the next call. */
struct analysis *analyze(struct connection *c, sqlite3_stmt *statement);
void free_catalog(struct catalog *catalog);
/* Of the version that the next statement will see. */
uint32_t schema_cookie(struct connection *c);

/* functions.c */
bool is_replaced_function(const char *name);
/* Give the connection its own random(), randomblob() and total_changes(). Return a code of SQLite. */
int replace_functions(struct connection *c);

/* keys.c */
int add_key_function(struct connection *c);
/* The statement for `lookup`; NULL after an error. */
sqlite3_stmt *compile_lookup(sqlite3 *db, const char *table, bool is_autoincrement);
/* Whether the transaction of another connection has reserved keys of the table. */
bool has_reserved_keys(struct connection *c, const char *table);
void release_keys(struct replay_state *r);

/* names.c */
void add_name(names *list, const char *name);
bool has_name(names list, const char *name);
void free_names(names *list);
bool begins_with(const char *text, const char *start);
uint64_t hash_of(const char *bytes, size_t size);

/* parking.c */
/* Roll back, and leave an empty transaction open. */
void empty_transaction(struct connection *c);
/* Let only the record have the transaction. If that is not possible, return false; it is an ordinary one then. */
bool park(struct connection *c);

/* record.c. In a replay, the last three compare with the record, or take from it. */
void record_statement(struct connection *c, sqlite3_stmt *statement, const char *text);
void free_record(struct record *record);
void record_row(struct connection *c, sqlite3_stmt *statement);
void record_end(struct connection *c, sqlite3_stmt *statement, int rc);
/* The running statement has generated a value, such as a random one. */
void record_value(struct connection *c, char kind, void *value, size_t size);
/* Whether the replay has to fail. */
bool has_difference(const struct record *record);

/* replay.c: run a parked transaction again. False if the event loop cannot; after a conflict, the running statement is refused. */
bool replay(struct connection *c);

/* rewrite.c */
/* Of a table with a rowid. */
struct columns {
	names of_key;   /* all names of the rowid */
	names stored;   /* the columns that an INSERT without a list fills */
	int key_place;  /* among those; -1 if the rowid is not one of them */
};
/* The INSERT with a call of KEY_FUNCTION for each row's key, for sqlite3_free(); NULL unless it has VALUES. */
char *rewrite_insert(const char *sql, const struct columns *columns);
/* Whether a text of SQL has one of the names; whether a CREATE TRIGGER is for the time before an INSERT. */
bool mentions(const char *sql, names list);
bool runs_before_insert(const char *sql);

/* row_locks.c */
/* That statement has got another answer in a replay. Any thread may call this. */
void note_conflict(struct connection *c, const struct entry *e);
/* The transaction has ended or failed, or the connection is being closed. */
void release_rows(struct connection *c);

/* transaction.c */
void set_phase(struct connection *c, enum phase phase);
/* The transaction is an ordinary one from now on, or from the end of its replay. */
void keep_lock(struct connection *c);
/* Free the record and the keys. */
void end_concurrent(struct connection *c, enum phase next);
/* Decide whether a statement can be replayed, and replace an INSERT by the rewritten one. False if the event loop cannot. */
bool choose_statement(struct connection *c, sqlite3_stmt **statement);
/* The connection's statement for a text; NULL after an error, and in the event loop unless it was kept. */
sqlite3_stmt *statement_for(struct connection *c, const char *sql);

#endif
