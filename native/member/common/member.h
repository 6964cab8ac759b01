/* What a member knows about its clients' connections. Shared by the files of this folder.
 *
 * The functions named __wrap_NAME in this folder are called by libdqlite in place of NAME; see
 * native_build.py. SQLite's own files, extensions and Python's sqlite3 module still call NAME.
 *
 * libdqlite runs one statement of a connection at a time. It begins and ends it in the thread of its event
 * loop; it is compiled and run in one of the threads of libuv's pool. So a field needs a lock or an atomic type only if
 * another connection or the thread in limits.c uses it.
 */
#ifndef DQLITE_MEMBER_H
#define DQLITE_MEMBER_H

#include <sqlite3.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* The code of an error for a statement that was ended before it was done. The text tells why. */
#define MEMBER_ENDED (SQLITE_INTERRUPT | 1 << 8)
#define CANCELLED_TEXT "the statement was cancelled"

/* The codes of READ requests that this member does not answer (protocol.md, 2.5): its copy may be too old; the
 * statement takes too long; or it has to run at the leader.
 */
#define MEMBER_TOO_OLD (SQLITE_BUSY | 16 << 8)
#define MEMBER_TOO_LONG (SQLITE_INTERRUPT | 2 << 8)
#define MEMBER_FOR_LEADER (SQLITE_TOOBIG | 1 << 8)

/* The codes for an OPEN request that is past a limit of peers.c, and for a file that cannot be opened for that reason. */
#define MEMBER_TOO_MANY_DATABASES (SQLITE_FULL | 16 << 8)
#define MEMBER_TOO_MANY_CLIENTS (SQLITE_CANTOPEN | 16 << 8)
#define MEMBER_TOO_MANY_FILES (SQLITE_CANTOPEN | 17 << 8)
#define NO_DESCRIPTOR_FOR(file) \
	"the member has no file descriptor left for " file ": close unused connections and cursors, or raise its limit" \
	" (LimitNOFILE, ulimit -Hn)"

#define MEMBERS_DATABASE "dqlite-members" /* in which members check each other */
/* The code of the last answer of a member that a statement has crashed. */
#define MEMBER_CRASHED (SQLITE_INTERNAL | 1 << 8)

/* By the engine: for example when the member is no longer the leader. */
enum ending { GOES_ON, CANCELLED, ENDED_BY_ENGINE };

/* How far the open transaction is with PRAGMA delete_database. */
enum removal_state { IS_NOT_ASKED, IS_ASKED, IS_COMMITTED };

enum { MOST_SHOWN = 1000 }; /* bytes of a statement, for the list of those that run */

struct buffer;
struct connection;
struct cursor;
struct db;
struct exec;
struct gateway;
struct handle;
struct leader;
struct locker;
struct raft;
struct raft_buffer;
struct raft_configuration;
struct raft_fsm;
struct raft_io;
struct raft_io_async_work;
struct raft_message;
struct raft_timer;
struct registry;
struct statement;
struct store;
struct tuple_decoder;
struct uv_stream_s;
struct view;

/* A statement that waits for another writer. */
struct wait {
	struct raft_timer *timer;
	void (*end)(struct raft_timer *timer); /* let it fail as busy */
	struct connection *next;               /* that waits, too */
};

/* Of a connection that holds the write lock: see writers.c. */
struct writing {
	long long since;          /* ms */
	atomic_llong answered_at; /* ms, when it last got an answer */
	bool is_logged;
	char last[250];           /* the beginning of its last statement */
};

/* What an EXEC_MANY request has to do, and how far it is: see many.c. */
struct many {
	bool is_running;              /* the connection's request is one */
	unsigned long long rows;      /* for which its statement runs; 0: all statements of its text run once */
	unsigned long long done;      /* rows or statements */
	unsigned long long changed;   /* rows of tables */
	bool has_failed;              /* the next row or statement, by itself */
	const char *rest;             /* of the text, behind the statement that was compiled last */
	struct tuple_decoder *values; /* of the rows to come */
	void *client;                 /* libdqlite's record */
};

/* A request whose statement was not kept: see compiling.c. */
struct compiling {
	const char *sql;                 /* NULL while there is none */
	void (*work)(struct exec *exec); /* libdqlite's functions that run it, NULL for PREPARE; and that answer */
	void (*done)(struct exec *exec);
	bool is_writer;                  /* the connection has its turn already */
	bool goes_on;                    /* it is compiled, and has to wait for that */
};

/* What an answer within a write transaction tells of the database: see replication/held_responses.c. */
enum news { TELLS_PAGES, TELLS_NOTHING, TELLS_ALL };

/* The answer to a request, while it is made or kept back. The numbers are those of versions in the store. */
struct answer {
	uint64_t owed;         /* has to be confirmed first */
	uint64_t first_commit; /* of the request; 0: none */
	enum news tells;
	bool is_held;
	struct connection *next; /* whose answer is held, too */
	struct handle *request;
	void (*send)(struct handle *request, int status, uint8_t type, uint8_t schema);
	void (*close)(struct gateway *g); /* NULL unless libdqlite waits to close the connection */
	int status;
	uint8_t type, schema;
	bool is_part; /* of a result that goes on */
};

struct connection {
	sqlite3 *db;
	const char *vfs;          /* the member's virtual file system */
	struct view *view;        /* of its database's pages; NULL for the database without a name */
	struct connection *next;  /* in the list of all */
	int socket;               /* the client's */
	struct leader *leader;    /* libdqlite's record of the connection */
	bool is_set_up;           /* right now, by connection.c */
	bool has_settings;        /* that is done */
	sqlite3_int64 session;    /* random; whoever knows it may cancel the running statement */
	atomic_int ends;          /* why the running statement has to end: enum ending */
	atomic_bool waits;        /* for the client to read a part of its result */
	atomic_llong idle_since;  /* ms; 0 while a statement runs, or if no transaction is open */
	unsigned patience;        /* ms, for which a statement may wait for another writer; 0: the member's default */
	struct wait wait;
	struct writing writing;
	struct answer answer;
	struct locker *locker;    /* its named locks; NULL until it asks for one */
	int stand_ins;            /* how many functions/client_functions.c has added */
	enum removal_state removal;
	atomic_bool is_removed;   /* its database, after it was opened */
	bool is_closing;          /* for that reason */

	/* The error of the running statement if it is not SQLite's own; `code` is 0 without one. */
	int code;
	char text[1024];

	/* The statement that is being compiled. */
	unsigned actions;         /* see authorizer.c */
	unsigned work;            /* the same */
	int searches;             /* by LIKE and GLOB */
	char instead[64];         /* a harmless statement to compile in its place; empty for none */
	struct statement *statements;
	struct compiling compiling;
	sqlite3_stmt *placeholder;
	bool is_compiling;
	int prepared_count;       /* statements of PREPARE requests */
	bool has_nothing_to_write; /* although SQLite does not call it read-only: see waiting.c */

	/* Bytes of memory: see memory.c. */
	long long taken;          /* by the running statement */
	long long held;           /* before it: by the open transaction, temporary tables, and `prepared` */
	long long prepared;       /* by the statements of PREPARE requests */

	/* The running statement. */
	sqlite3_stmt *handle;     /* NULL while there is none, for example while one is compiled */
	long long begun_at;       /* ms */
	char shown[MOST_SHOWN];   /* its beginning if it has run for a while; guarded by the lock of connection.c */
	long long looked_at;      /* ms, when the client was last seen */
	long long worked;         /* ms, without the time that the client took to read rows */
	long long until;          /* ms, of this thread's processor time, when a READ has to be done; 0 for others */
	long long resumed_at;
	bool is_bound;            /* its parameters have their values, although it has not begun */
	bool returns_rows;
	bool has_begun;
	bool is_stepping;
	bool is_committed;        /* or about to be: see limits.c */
	bool may_run_here;        /* in the event loop: it is the first of a small request */
	struct raft_io_async_work *work_done; /* libdqlite's, and its result, while its commit keeps the write lock */
	int work_status;
	bool may_write;
	bool had_written;         /* its transaction, before it began; if only to a temporary table */
	bool is_out_of_turn;      /* it runs while another connection writes, since it has nothing to write: see waiting.c */
	bool has_temporary;       /* it has made temporary tables, views or triggers, which other connections do not see */
	bool has_changed_schema;  /* in the open transaction */
	unsigned changed_by;      /* of the open transaction: ACTION_DELETE and so on; see stamps.c */
	sqlite3_int64 changed_rows;
	int schema;               /* the number of the schemas that SQLite has read for it: see statements.c */
	bool has_own_transaction; /* it runs in a transaction that run.c has begun */
	bool is_query;            /* it came with a QUERY_SQL request */
	struct many many;
	bool is_ahead;            /* `ahead` is the result of a step that libdqlite has yet to ask for */
	int ahead;
};

/* The record of a client's connection; NULL for others, which libdqlite uses by itself. */
struct connection *connection_of(sqlite3 *db);

/* Prepare the connection for its first statement. Return an error code of SQLite. */
int set_up(struct connection *c);

/* Call `visit` for all connections until it returns true. */
void each_connection(bool (*visit)(struct connection *c, void *arg), void *arg);

/* Put the running statement on the list of those that run, or take it off. */
void show_statement(struct connection *c, bool is_running);

/* Let the running statement fail with `code` and a text. The first error of a statement stays. */
void refuse(struct connection *c, int code, const char *format, ...)
	__attribute__((format(printf, 3, 4)));

/* Open a connection for READ requests, which is watched as those of clients are. Return an error code of SQLite. */
int open_reader(const char *name, sqlite3 **db, const char *vfs);

/* The same for LONG_READ requests of the client with this socket, in any thread. */
int open_long_reader(const char *name, sqlite3 **db, const char *vfs, int socket);

/* Open a connection for pace.c, in the thread of the event loop, without a look at the schema. */
int open_measuring(const char *name, sqlite3 **db, const char *vfs);

/* The socket of the client whose request is handled. */
int client_socket(void);

/* authorizer.c */
/* What a statement does: from ACTION_INSERT to ACTION_DROP, with rows of tables that it names, and with tables. */
enum {
	ACTION_WRITE = 1,
	ACTION_OTHER = 2,
	ACTION_INSERT = 4,
	ACTION_DELETE = 8,
	ACTION_UPDATE = 16,
	ACTION_DROP = 32,
	ACTION_TRANSACTION = 64, /* BEGIN, COMMIT or ROLLBACK */
	ACTION_REMOVE = 128,     /* PRAGMA delete_database */
	ACTIONS_ON_ROWS = ACTION_WRITE | ACTION_INSERT | ACTION_DELETE | ACTION_UPDATE,
};
/* What a statement has to do. Of these, only the last can take long. */
enum { WORK_CONSTANTS = 1, WORK_TRANSACTION = 4, WORK_ROWS = 8 };
int authorize(void *connection, int action, const char *a, const char *b, const char *schema,
	      const char *trigger);
/* The running statement wants to write, or could have, although it was taken for one that only reads. */
void refuse_write(struct connection *c);

/* removal.c */
/* Called before the first step of a statement, which is refused if the result is false. */
bool allows_statement(struct connection *c, sqlite3_stmt *statement);
/* Return what SQLite has returned for a step, or SQLITE_DONE for a COMMIT that removes the database. */
int result_of_step(struct connection *c, int rc);
/* Let other threads know whether the cluster has a member that keeps databases from being removed. */
void note_older_members(void);

/* databases.c */
/* A database exists if something was written to it, and it was not removed since. */
/* Call `visit` for those that exist, in the order of their numbers, until it returns true. `after`: a number, or 0. */
void each_database(long long after, bool (*visit)(const char *name, long long number, void *arg), void *arg);
/* Bytes; 0 if it does not exist. */
sqlite3_int64 database_size(const char *name);
/* libdqlite's record of a database, or NULL. */
struct db *find_database(const char *name);
/* Whether a database exists or a client has it open, and how many of users are so. */
bool is_database_in_use(const char *name);
long used_databases(void);
/* How many this member knows. */
long held_databases(void);
/* The pages of a database, which the caller releases; NULL if there is none. Any thread may call this. */
struct store *open_store(const char *name);
/* The same of one that is created if need be, for as long as the event loop does nothing else; NULL without memory. */
struct store *store_for(const char *name);
/* The first page of a database has another header now; a snapshot has replaced the database. */
void note_header(const char *name, const uint8_t *header);
void note_restored(const char *name);
void note_restores(struct raft_fsm *fsm);
/* Close the connections to removed databases, and free the unused ones that do not exist. Called between libdqlite's work. */
void free_databases(void);
void disconnect_clients(const char *name);

/* peers.c */
/* Whether there is room for a request; else the reason is in `out`. */
bool admits(struct gateway *g, struct handle *request, int type, struct buffer *out);
void note_heard(struct uv_stream_s *stream);
/* Whether a client's statement may take another file descriptor; in any thread. */
bool has_descriptors_left(void);
/* Host and port of the client with this socket, also behind the TLS gate; and whether it may administer the cluster. */
const char *peer_address(int socket);
bool is_operator(int socket);
/* dqlite_usage(): a JSON array of the number of clients, its limit, the number of databases, and its limit. */
void tell_usage(sqlite3_context *context, int count, sqlite3_value **values);

/* writers.c */
/* A statement is about to run or to wait; it has waited, and its turn has come; its client has got an answer. */
void note_statement(struct connection *c, sqlite3_stmt *statement, bool is_read);
void note_turn(struct connection *c);
void note_answer(struct connection *c);
/* Write a line to the log for each lock that is held for long. Called between libdqlite's work. */
void log_long_writers(void);
/* dqlite_writers([database]): who holds write locks, as a JSON array. */
void list_writers(sqlite3_context *context, int count, sqlite3_value **values);
/* dqlite_terminate(number of a connection): close it; whether there was one. */
void terminate_session(sqlite3_context *context, int count, sqlite3_value **values);

/* invariants.c: end the process. store/README.md and replication/README.md have the invariants. */
_Noreturn void end_on_broken(const char *invariant, const char *database);

/* shortage.c: what the process lacks, after something has failed; NULL if it lacks nothing. `is_memory`: the error says so. */
const char *shortage(bool is_memory);

/* segments.c */
/* A database with so many pages was removed. */
void note_removal(unsigned pages);
void close_segment_if_wanted(struct raft *r);

/* functions.c */
int add_functions(struct connection *c);

/* reads.c: how much of the log this member has applied. */
unsigned long long applied_index(void);
struct raft_io *member_io(void);
void note_io(struct raft_io *io);
/* Read the next field of a request; false if its body is too short. */
bool take_number(struct cursor *cursor, unsigned long long *number);
bool take_text(struct cursor *cursor, const char **text);
/* Write the body of a FAILURE; return that type. */
int write_failure(struct buffer *out, unsigned long long code, const char *text);

/* replication/entries.c */
/* Apply an entry of the log that changes pages. Return an error code of Raft. */
int apply_entry(const struct raft_buffer *content, uint64_t index, uint64_t term);
/* Drop the parts of a large transaction that have been applied so far. */
void end_incomplete(void);

/* replication/snapshots.c: remove a database that a leader's snapshot does not have. Return an error code of Raft. */
int remove_obsolete(struct store *s);

/* replication/group_commit.c */
/* A statement has ended, or rests. Calls end_statement(): now, or later if its commit has to keep the write lock. */
void take_commit(struct connection *c, bool has_failed);
/* This member stops to lead: let all commits fail that are under way. */
void end_commits(void);
/* dqlite_commits(): a JSON array of [number of the connection, database, bytes sent, bytes in all] for the large ones. */
void list_commits(sqlite3_context *context, int count, sqlite3_value **values);

/* replication/sending.c */
/* Drop the parts that an earlier leader has left, and tell the others. Return whether this member may write entries now. */
bool end_abandoned(void);
/* Write more parts, since a member has stored some; write whatever had to wait. */
void send_parts(void);
void send_commits(void);

/* replication/held_responses.c */
/* A statement has succeeded. */
void note_result(struct connection *c, sqlite3_stmt *statement);
/* Pass the answer to a request on: now, or when all that it tells of is confirmed. */
void answer_in_time(struct connection *c, struct handle *request, int status, uint8_t type, uint8_t schema,
		    void (*to)(struct handle *request, int status, uint8_t type, uint8_t schema));
/* Whether an answer to this client is kept back; then `close` is called after that. */
bool closes_later(struct gateway *g, void (*close)(struct gateway *g));

/* replication/transaction_size.c */
/* Whether all members take large transactions in parts. Called in the event loop. */
bool may_send_parts(void);
/* Let the threads of statements know which members there are, and what they can take. Called in the event loop. */
void review_members(void);
/* Whether the open transaction may change so many pages; else the statement is refused. */
bool allows_pages(struct connection *c, uint32_t count);

/* replication/capabilities.c; all but the first are for the leader's event loop. */
enum taking { HAS_NOT_TOLD, TAKES_NO_PARTS, TAKES_PARTS };
enum taking taking_of(unsigned long long id);
/* The last entry that belongs to a large transaction; 0 if none is known. */
unsigned long long last_part(const struct raft *r);
/* Whether a member, by its place, lacks such entries and must not get them; and whether the base has yet to pass them. */
bool has_parts_ahead(const struct raft *r, unsigned place);
bool is_base_behind_parts(const struct raft *r);
/* An entry that libdqlite does not send, nor any after it. */
unsigned long long index_of_gap(struct raft *r);

/* replication/disk_space.c */
struct uv_buf_t;
/* The leader of this term understands what add_room() adds to the encoded header of an answer. */
void note_room_wanted(unsigned long long term);
void add_room(const struct raft_message *message, struct uv_buf_t *header);
/* Take that off before a header is decoded; then say whose answer it was. */
void take_room(uint16_t type, struct uv_buf_t *header);
void note_room_of(unsigned long long id);
/* Bytes that may still be written to the disk of another member; LLONG_MAX if that is not known. */
long long room_of(unsigned long long id);
/* The same for this member. If the last figure is below `needed`, the disk is measured again. */
long long own_room(long long needed);

/* leadership.c: whether Raft can take an entry for its log right now. */
bool can_write_log(void);
/* Whether the member stops to lead right now, and goes on to run. */
bool is_stepping_down(void);
bool is_member_stopping(void);
/* The first entry whose write to this member's disk is under way; ULLONG_MAX if there is none. */
unsigned long long first_unwritten(void);
/* End the process for an error other than 0, unless Raft has yet to start; then return it. */
int end_on_error(int error, const char *reason);

/* replication.c */
/* How many pages one entry may have. Called in the thread of the event loop. */
unsigned largest_entry(void);
/* An entry of so many bytes is about to be written. */
void before_entry(size_t size);

/* run.c */
/* Whose statement runs in this thread, or ran last. */
struct connection *running_connection(void);
/* Whether a statement changes nothing, so that it can be ended at any point, and begin again. */
bool only_reads(sqlite3_stmt *statement);
/* Let the running statement fail with SQLite's present error. */
void keep_error(struct connection *c);
/* Roll back the open transaction, however much memory the running statement has taken. */
void end_by_rollback(struct connection *c);
/* Run a statement whose rows nobody wants. Return SQLITE_DONE, or an error. */
int run_to_end(struct connection *c, sqlite3_stmt *statement);
/* Commit or roll back, if the statement runs in a transaction that run.c has begun. Return `rc`, or an error. */
int end_own_transaction(struct connection *c, int rc);

/* many.c */
/* Note what an EXEC_MANY request wants, and make an EXEC_SQL of it. If it returns true, end_many() completes the response. */
bool begin_many(struct gateway *g, struct handle *request);
void end_many(struct handle *request, int type);
/* What libdqlite gets of the text behind a statement: nothing if many.c runs it; NULL behind a query, if nothing follows. */
const char *rest_of_text(struct connection *c, const char *rest);
/* Called before the first row is bound, for a statement with `wanted` parameters. */
void note_values(struct connection *c, unsigned long wanted, struct tuple_decoder *values);
/* Run an EXEC_MANY request from its first statement on. Return SQLITE_DONE, or an error. */
int run_many(struct connection *c, sqlite3_stmt *first);

/* waiting.c */
/* For how many ms the client that opens a database lets its statements wait for another writer; 0: it does not say. */
void note_patience(unsigned long long ms);
unsigned asked_patience(void);
/* Whether a statement may run while another connection writes. Called in a thread of the pool. */
bool has_nothing_to_write(struct connection *c, sqlite3_stmt *statement);
/* End the statement of a connection, if it waits. */
void cancel_wait(sqlite3_int64 session);
/* Whether the answer that is being made, with this status, is that of cancel_wait(). */
bool is_cancelled_wait(int status);

/* liveness.c */
/* End the connections whose peer's machine has gone. Call it often, in the thread of the event loop. */
void end_silent_peers(void);

/* locks.c */
/* Answer a LOCK request, now or later. Return an error code if it cannot be decoded. */
int handle_lock(struct gateway *g, struct handle *request, struct buffer *out,
		void (*respond)(struct handle *request, int status, uint8_t type, uint8_t schema));
/* Called before libdqlite handles a request of a connection that has a `locker`. */
void before_locked_request(struct connection *c);
/* A request is about to be answered. If it has ended a transaction, pass on the locks that were released in that. */
void finish_releases(const struct handle *request);
/* End the request of a connection, if it waits for a lock. */
void cancel_lock_wait(sqlite3_int64 session);
/* The connection is closed. */
void end_locks(struct connection *c);
/* dqlite_locks(): who holds the locks of this database and who waits, as a JSON array. */
void list_locks(sqlite3_context *context, int count, sqlite3_value **values);

/* requests.c */
/* Whether the member leads a cluster of its own. */
bool has_no_peers(void);
/* The members of the cluster. */
const struct raft_configuration *listed_members(void);
/* Whether a client may give a database this name. */
bool is_database_name(const char *name);

/* freshness.c */
/* For how many ms this member's copy may lack what the leader has; LLONG_MAX if that is not known. */
long long copy_age(struct raft *r);
/* Whether this member follows, and had all that was committed so many ms ago. */
bool is_level(struct raft *r, unsigned ms);
void note_election_timeout(unsigned ms);
void note_heartbeat(void);
/* The leader goes on although it has not heard from a member. */
void note_silence(void);
void forget_age(void);
/* Let other threads know whether this member takes part. */
void note_lag(struct raft *r);
/* Whether a member, by its id, takes the log in parts, and copies the files of others when the log does not reach back. */
bool copies_files(unsigned long long member);
/* Whether a member has answered as a release of ours does that cannot remove databases. */
bool is_older_member(unsigned long long member);
/* Write to, and read from, the spare bits of a message that goes from member to member. */
void mark_message(const struct raft_message *message, void *header, size_t size);
void read_mark(struct raft_message *message, const void *header, size_t size);

/* followers.c */
struct follower {
	unsigned long long id;
	long long sends_until;      /* ms, when the last message to it should have arrived */
	long long awaited_until;    /* ms; 0 if no answer is awaited */
	unsigned long long awaited; /* the last entry that was sent */
	bool copies;                /* files, by itself */
	long long room, room_at;    /* bytes that its disk can take; ms, when it told that */
	bool has_gap;               /* the log no longer has what it needs next */
	long long held_until;       /* ms, for which the log is kept from `needed` on */
	unsigned long long needed;  /* the last entry that it has: the next message names its term */
	unsigned long long stored;  /* the last entry that it has said to have */
	long long stored_at;        /* ms, when that became more */
	long long heard_at;         /* ms, when it last answered */
	bool is_foreign;            /* it has answered, and takes no parts: it gets entries from memory only */
	/* While it gets entries from the disk: */
	struct backlog *backlog;    /* the message that is being read or sent */
	unsigned long long granted; /* counts as stored, for the pace of a large transaction */
	size_t ungranted;           /* bytes that it was sent since that was raised */
	unsigned long long known_entry, known_term; /* the last entry that was sent, and its term */
	unsigned long long lost;    /* an entry that no segment has */
};
/* The record of a member, by its id, or by its place in libdqlite's list. */
struct follower *follower_of(unsigned long long id);
struct follower *follower_at(unsigned place);
/* Forget what this member knew of the others when it led them. */
void forget_followers(void);
/* Keep all further entries for a member that copies files, until it has them. `anew`: its copy has those kept so far. */
void hold_log(struct follower *follower, bool anew);
/* The last committed entry that this member has stored, and all others that have made progress lately or since then, in ms. */
unsigned long long stored_by_all(long long since);
/* The member has caught up, so that what it needs is not kept for long. */
void shorten_hold(struct follower *follower);
/* The first entry that is kept so, on the disk or `in_memory`; ULLONG_MAX for none. */
unsigned long long first_held(bool in_memory);
bool has_foreign_follower(void);

/* backlog.c: member `place` needs an entry that is not in memory. Return whether it is going to get that from the disk. */
bool send_backlog(struct raft *r, unsigned place);

/* loading.c */
struct closed_segment {
	unsigned long long first; /* entry */
	struct raft_entry *entries;
	size_t count;
};
/* Read the segment with an entry; in any thread. Return an error code of Raft: RAFT_BUSY if it comes after all closed ones. */
int read_closed_segment(uint64_t index, struct closed_segment *segment);
void free_segment(struct closed_segment *segment);

/* parts.c */
/* Whether the message that is being made tells its receiver to copy files. */
bool tells_to_copy(void);
/* The leader has told this member to copy files, or has sent what was missing. */
void note_gap(bool is_there);
/* Leave out of a message what is too much for one, and of an answer what the message did not have. */
void limit_message(struct raft_message *message);
/* The last message was sent to member `i`, and may take so many ms; it could not be sent, or was answered. */
void note_sent(struct raft *r, unsigned i, long long ms);
void forget_sent(unsigned i);
/* Whether member `i` has yet to answer the entries that it was sent last. */
bool is_awaited(struct raft *r, unsigned i);
/* Send member `i` a message that libdqlite has not made. Return an error code of Raft. */
struct raft_io_send;
int send_entries(struct raft *r, unsigned i, struct raft_io_send *request, const struct raft_message *message,
		 void (*done)(struct raft_io_send *request, int status));
/* Whether the member copies files whose answer is handled next. */
void note_answerer(bool copies);

/* dump.c */
int handle_dump(struct handle *request, struct buffer *out, void (*respond)(struct handle *, int, uint8_t, uint8_t));
/* Whether a DUMP is being answered on this connection. If so, it is ended, and the gateway is closed then. */
bool closes_after_dump(struct gateway *g, void (*close)(struct gateway *g));

/* server/read_pool.c */
struct copy {
	sqlite3 *db;
	unsigned forgotten;
};
/* Lend a connection for a READ of the database `name`. Return an error code of SQLite. */
int take_copy(const char *name, struct copy *copy);
void return_copy(struct copy *copy);
/* Close what is kept open for a database. */
void forget_copy(const char *name);
void forget_copies(void);

/* stamps.c */
/* Where an entry has its stamp, behind the name of its database; NULL if it changes no pages. */
char *time_of(const struct raft_buffer *entry);
/* A statement is done, which may have removed or changed rows; no transaction was open before it begins. */
void note_rows(struct connection *c, sqlite3_stmt *statement);
void forget_rows(struct connection *c);
/* Mark an entry that this member, the leader, is about to write, with `changed_by` and `changed_rows` of its transaction; or take
 * note of the time of one that is applied.
 */
void write_stamp(const struct raft_buffer *entry, unsigned kinds, sqlite3_int64 changed_rows);
void read_stamp(const struct raft_buffer *entry);
/* No later transaction gets an earlier time. */
void note_time(uint64_t time);

/* archive.c */
void note_leadership(bool is_leader);
/* dqlite_archive(): for how many ms the archive has lacked something; NULL without one, and at other members. */
void archive_age(sqlite3_context *context, int count, sqlite3_value **values);

/* base.c */
/* Let other threads know how far this member is, and whether it leads. */
void note_progress(void);
void use_base(struct raft_io *io, struct raft_fsm *fsm);
/* Bytes of the applied log that stay in memory. */
size_t log_in_memory(void);
enum {
	NAMED_FILES = 2,  /* the format of a snapshot that names files; libdqlite's own is 1 */
	LEAST_ENTRY = 256 /* bytes of memory that an entry takes, even an empty one as for a named lock */
};

/* files.c */
void note_folder(const char *path);
const char *member_folder(void);
/* dqlite_files(): a JSON array of [name, bytes]. */
void list_files(sqlite3_context *context, int count, sqlite3_value **values);
/* dqlite_part(name, offset): what the file has from there, up to a limit; 0 if it has to be fetched; NULL without such a file. */
void read_part(sqlite3_context *context, int count, sqlite3_value **values);

/* Return whether this is the event loop; the statement then begins again in the thread for files (reads.c). */
bool hands_over(sqlite3_context *context);

/* verify.c */
/* Called before an entry is applied: pin the versions for those who have asked for an earlier one. */
void pin_for_checksums(uint64_t next_entry);
/* Drop the requests that nobody asks about any more; or all, since the databases are about to be replaced. */
void drop_checksums(bool drops_all);
/* dqlite_verify(token, entry, rereads all): ask for the checksums at an entry; the last entry that is applied. */
void request_checksum(sqlite3_context *context, int count, sqlite3_value **values);
/* dqlite_checksum(token): do some of that work; a JSON object with its state, and the checksum of all databases. */
void show_checksum(sqlite3_context *context, int count, sqlite3_value **values);
/* dqlite_checksums(token, offset): a JSON array of [name, checksum] for some databases; empty at the end, NULL if they are gone. */
void list_checksums(sqlite3_context *context, int count, sqlite3_value **values);
bool is_copy_withheld(void);
#define WITHHELD_TEXT "this member's copy differs from those of the others: ask another member"

/* profile.c: dqlite_profile(), as JSON; NULL until it is set. */
void show_profile(sqlite3_context *context, int count, sqlite3_value **values);

/* about.c */
struct raft *member_raft(void);
struct registry *member_registry(void);
/* The database without a name, or NULL. */
sqlite3 *open_about(void);
/* Another connection to it, which has only the functions that read files, for run_for_files(). */
sqlite3 *open_for_files(void);
void forget_about(void);
/* Write a text as a JSON string. */
void append_json(sqlite3_str *out, const char *text);
/* Let a function return what was written to `out` since "[" as a JSON array; each element begins with a comma. */
void return_array(sqlite3_context *context, sqlite3_str *out);

/* buffer.c */
/* Let all of the response to a READ or LONG_READ be one part. */
int enlarge(struct buffer *b, bool is_long);
/* Write the names of the columns, and some rows. Return a code of SQLite. */
int write_rows(struct connection *c, sqlite3_stmt *statement, struct buffer *b);

/* types.c: the name of a column, as clients get it. */
const char *__wrap_sqlite3_column_name(sqlite3_stmt *statement, int i);

/* calls.c: the functions of member_add_function(). */
int add_calls(struct connection *c);

/* regexp.c */
int add_regexp(sqlite3 *db);
/* Replace it by one that refuses texts of several lines. */
int add_one_line_regexp(sqlite3 *db);

/* pattern.c: the caller frees the result by sqlite3_free(); NULL if memory is short. */
char *translate_pattern(const char *pattern);

/* functions/client_functions.c */
/* Carry out PRAGMA dqlite_program, and return the answer of the authorizer. */
int authorize_program(struct connection *c, const char *value);
/* As sqlite3_step(), with the client's time zone; it fails if a collation has called note_wrong_order(). */
int step_for_program(struct connection *c, sqlite3_stmt *statement);
void note_wrong_order(void);
/* Let the running statement fail, because it needs a function or a collation that only the client's program has. */
void refuse_missing(struct connection *c, const char *kind, const char *name);

/* zone.c */
/* The client that opens a database has this time zone; add_zone() gives it to its connection. Other texts mean none. */
void note_zone(const char *text);
int add_zone(struct connection *c);
/* False if `text` is no zone. */
bool change_zone(struct connection *c, const char *text);
/* Whose statement runs in this thread; NULL for none. */
void use_zone_of(struct connection *c);

/* limits.c */
int check_progress(void *connection);
/* Whether the running statement was cancelled, or ended by libdqlite. */
bool has_to_end(struct connection *c);
/* Whether the client has closed its socket. */
bool is_gone(struct connection *c);
/* Whether the client no longer wants the rows of the running statement. */
bool is_interrupted(struct connection *c);
int note_commit(void *connection);
/* The running statement is done, or waits until the client has read a part of its result. */
void statement_rests(struct connection *c, bool waits);
long long now_ms(void);
long long worked_ms(void); /* the processor time of this thread */

/* threads.c */
/* A request of so many bytes is about to be handled for a connection; NULL: it was. */
void handles_request(struct connection *c, size_t size);
/* Compile a statement if need be, and do libdqlite's `request` for it, unless that is NULL. Return an error code of Raft. */
int give_to_pool(struct exec *exec, struct raft_io_async_work *request);
/* Whether a statement that is about to run has to do so in another thread. */
bool belongs_elsewhere(struct connection *c, sqlite3_stmt *statement, bool may_begin_again);
/* Whether the running statement has to begin again in another thread, because it took too long in this one. */
bool is_too_long_here(void);
/* The same because it would wait for the disk. */
bool leaves_loop(void);
/* Let libdqlite end a statement whose commit has kept the write lock. */
void end_statement(struct connection *c);
/* As is_too_long_here(), after it has failed with `rc`. */
bool was_too_long_here(int rc);

/* pace.c */
enum pace { UNKNOWN, LONG, LOOPS, ENDS_TRANSACTION, SHORT };
/* Called in the thread of the event loop, which opens all connections to a member's databases. */
void prepare_to_measure(struct connection *c);
/* Called in another one; UNKNOWN if that is not possible now. */
enum pace measure_pace(struct connection *c, sqlite3_stmt *statement);
/* Close the connection for a database; false if that is not possible now. */
bool stop_measuring(const char *name);
void forget_measuring(void);

/* schemas.c */
/* A connection is about to read its schema for the first time, or has done so. */
void begin_first_read(struct connection *c);
void end_first_read(void);

/* compiling.c */
struct connection *connection_for(struct exec *exec);
/* The text of a statement, also while that is NULL or the placeholder. */
const char *statement_text(struct connection *c, sqlite3_stmt *statement);
/* Called in a thread of the pool before a statement runs. If it returns false, call resume_compiled() in the event loop. */
bool compile_first(struct connection *c, struct exec *exec);
void resume_compiled(struct connection *c, struct exec *exec);
/* Called in that thread when the statement is done. */
void finalize_if_large(struct connection *c, struct exec *exec);

/* pool.c: for the thread of the event loop. */
/* Do `task` in another thread, then call `done` in this one. Return an error code of Raft. */
int run_in_pool(struct raft_io_async_work *task, void (*done)(struct raft_io_async_work *task, int status));
/* The same in a thread that no statement gets, one task at a time. */
int run_for_files(struct raft_io_async_work *task, void (*done)(struct raft_io_async_work *task, int status));
/* Giving 1 GB back to the system takes as long as an election. */
void free_in_pool(void *memory, void (*release)(void *memory));

/* memory.c */
/* From now on this thread works on a statement of the connection; NULL: on none. */
void meter(struct connection *c);
struct connection *metered_connection(void);
/* Called after a statement: give up the pages that SQLite keeps for the connection, if all connections have much. */
void shrink_cache(struct connection *c);
/* Whether the member can receive a request of so many bytes. */
bool has_room_for_request(size_t size);
/* A buffer for messages has grown or shrunk. */
void note_buffer(long long more);
/* Whether a connection may keep more in memory than it does; else the statement is refused. */
bool may_hold_more(struct connection *c);

/* heap.c */
/* If SQLite frees much in the event loop between these calls, another thread does most of that later. */
void begin_freeing(void);
void end_freeing(void);
/* Call `release` for `size` bytes at `memory`: at once, or later between those calls. */
void free_soon(void *memory, long long size, void (*release)(void *memory));

/* temporary.c: what xOpen() of a file system does for a file without a name. `file` needs 24 bytes. */
int open_temporary(sqlite3_file *file, int flags, int *given);
/* Called after a statement: if it has filled the disk with temporary tables, free that space. */
void shrink_temporary(struct connection *c);
/* Wait until closed files have given back their space, except in the event loop. */
void await_closing(void);

/* depth.c: whether the first statement of a text has too deep an expression; then it is refused. */
bool is_too_deep(struct connection *c, const char *sql);

/* crashes.c: called by meter(), in any thread that works on a statement. */
void prepare_for_crash(void);

/* statements.c */
/* The compiled statement for a text if the connection has kept it, else NULL. `*tail`: as rest_of_text() returns it. */
sqlite3_stmt *kept_statement(struct connection *c, const char *sql, const char **tail);
/* The same for any text; `*out` is NULL if that has no statement. Return an error code of SQLite. */
int compile_statement(struct connection *c, const char *sql, sqlite3_stmt **out, const char **tail);
bool is_large(struct connection *c, sqlite3_stmt *handle);
/* Whether it is BEGIN, COMMIT, SAVEPOINT or the like. */
bool ends_transaction(struct connection *c, sqlite3_stmt *handle);
/* SQLite may have to read the schema for the connection's next statement. */
void forget_paces(struct connection *c);
/* LONG if the statement was not measured. */
enum pace statement_pace(struct connection *c, sqlite3_stmt *handle);
/* Measure a statement that is about to run in another thread than that of the event loop, if it is worth it. */
void measure_statement(struct connection *c, sqlite3_stmt *handle);
/* The confirmed version of a database has another schema. */
void note_new_schema(void);
/* Called when a statement is done. */
void note_schema_change(struct connection *c, sqlite3_stmt *handle);
void note_duration(struct connection *c, sqlite3_stmt *handle);
unsigned statement_actions(struct connection *c, sqlite3_stmt *handle);
/* Whether the result's columns have too long names; then the statement is refused. */
bool has_long_names(struct connection *c, sqlite3_stmt *handle);
void finalize_statements(struct connection *c);
void free_statements(struct connection *c);

/* Whether a member uses the virtual file system `vfs`. SQLite has others, for example for temporary files. */
static inline bool is_members(const char *vfs)
{
	return vfs != NULL && strncmp(vfs, "dqlite-", 7) == 0;
}

#endif
