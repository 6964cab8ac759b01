/* Follows a connection's concurrent transaction through its statements, and decides what happens before each. */
#include "inside.h"

#include <stdlib.h>

#define BEGIN_CONCURRENT "BEGIN /*concurrent*/ DEFERRED" /* other members take it for a deferred BEGIN */

enum { MOST_COST_MS = 100 }; /* of processor time, from which on a transaction keeps the lock */

struct counters concurrent_counters;
static bool always_replays;

__attribute__((constructor)) static void read_environment(void)
{
	const char *value = getenv("DQLITE_ALWAYS_REPLAY"); /* for tests */
	always_replays = value != NULL && strcmp(value, "1") == 0;
}

void describe_concurrent(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	struct counters *n = &concurrent_counters;
	char *text = sqlite3_mprintf("{\"parked\":%lld,\"record_bytes\":%lld,\"replays\":%lld,\"replayed_statements\":%lld,\"conflicts\":%lld}",
				     atomic_load(&n->parked), atomic_load(&n->record_bytes), atomic_load(&n->replays),
				     atomic_load(&n->replayed_statements), atomic_load(&n->conflicts));
	sqlite3_result_text(context, text, -1, sqlite3_free);
}

/* --- phases --------------------------------------------------------------------------------------- */

bool is_parked(const struct connection *c)
{
	return phase_of(c) == IS_PARKED;
}

void set_phase(struct connection *c, enum phase phase)
{
	atomic_fetch_add(&concurrent_counters.parked, (phase == IS_PARKED) - is_parked(c));
	c->replay->transaction.phase = phase;
}

void end_concurrent(struct connection *c, enum phase next)
{
	struct replay_state *r = c->replay;
	set_phase(c, next);
	release_keys(r);
	free_record(&r->transaction.record);
	r->transaction = (struct transaction){ .phase = next };
}

void keep_lock(struct connection *c)
{
	if (phase_of(c) == IS_REPLAYING) {
		c->replay->transaction.is_last_replay = true;
	} else if (phase_of(c) == IS_RECORDING) {
		end_concurrent(c, IS_ORDINARY);
	}
}

void note_compile_error(struct connection *c)
{
	if (is_parked(c)) {
		c->replay->transaction.needs_schema = c->replay->transaction.is_last_replay = true;
	} else {
		keep_lock(c);
	}
}

static void notice_end(struct connection *c)
{
	if (phase_of(c) != IS_ORDINARY && phase_of(c) != IS_REPLAYING && sqlite3_get_autocommit(c->db)) {
		end_concurrent(c, IS_ORDINARY);
	}
}

/* Whether the connection has this layer's part now. It gets none while its names may mean something else than to others. */
static bool takes_part(struct connection *c)
{
	if (c->leader == NULL || c->run->has_temporary || c->run->has_changed_schema || c->program->stand_ins > 0 ||
	    sqlite3_db_name(c->db, 2) != NULL) {
		return false;
	}
	if (c->replay == NULL && (c->replay = calloc(1, sizeof *c->replay)) != NULL) {
		c->replay->connection = c;
	}
	return c->replay != NULL;
}

void note_response(struct connection *c)
{
	if (c->replay != NULL) {
		c->run->waited = 0;
		notice_end(c);
		if (phase_of(c) == HAS_CONFLICT || sqlite3_get_autocommit(c->db)) {
			release_rows(c);
		}
		if (holds_lock(c) && !queue_empty(&c->leader->db->pending_queue)) {
			schedule_parking(c);
		}
	}
}

void free_replay_state(struct connection *c)
{
	if (c->replay != NULL) {
		raft_timer_stop(member_raft(), &c->replay->timer);
		release_rows(c);
		end_concurrent(c, IS_ORDINARY);
		free_catalog(&c->replay->catalog);
		free(c->replay);
		c->replay = NULL;
	}
}

/* --- before a statement --------------------------------------------------------------------------- */

/* A PRAGMA takes effect while it is compiled, also behind EXPLAIN. The replay has to come before that. */
static bool may_be_pragma(const char *sql)
{
	return begins_with(skip_blanks(sql), "PRAGMA") || begins_with(skip_blanks(sql), "EXPLAIN");
}

/* Whether it is all the same to a statement what the transaction has done. That is so for ROLLBACK; for a plain BEGIN, by which
 * clients ask whether one is open; and for the COMMIT of a parked one that has only read.
 */
static bool ignores_transaction(struct connection *c, sqlite3_stmt *statement)
{
	unsigned actions = statement_actions(c, statement);
	if (statement == c->run->placeholder) {
		return !may_be_pragma(c->run->compiling.sql);
	}
	if ((actions & ACTION_COMMIT) != 0) {
		return is_parked(c) && !c->replay->transaction.has_written;
	}
	return (actions & ACTION_TRANSACTION) != 0 && sqlite3_stmt_readonly(statement);
}

bool needs_replay(struct connection *c, sqlite3_stmt *statement)
{
	return is_parked(c) && !ignores_transaction(c, statement);
}

/* A transaction that has only read cannot write in an old version. */
static bool has_to_begin_again(struct connection *c, sqlite3_stmt *statement)
{
	int state = sqlite3_txn_state(c->db, "main");
	bool writes = !sqlite3_stmt_readonly(statement) && !c->run->is_out_of_turn;
	return state == SQLITE_TXN_WRITE ? always_replays : state == SQLITE_TXN_READ && writes && !is_newest(c->view);
}

sqlite3_stmt *statement_for(struct connection *c, const char *sql)
{
	const char *tail, *rest = c->run->many.rest;
	sqlite3_stmt *statement = kept_statement(c, sql, &tail);
	if (statement == NULL && !is_event_loop()) {
		compile_statement(c, sql, &statement, &tail);
	}
	c->run->many.rest = rest;
	return statement;
}

/* Return false if that is not possible. */
static bool use_rewritten(struct connection *c, struct analysis *a, sqlite3_stmt **statement)
{
	sqlite3_stmt *rewritten = is_prepared_statement(c, *statement) ? NULL : statement_for(c, a->rewritten);
	if (rewritten != NULL) {
		__wrap_sqlite3_finalize(*statement);
		*statement = rewritten;
		c->replay->rewritten = a;
	}
	return rewritten != NULL;
}

bool choose_statement(struct connection *c, sqlite3_stmt **statement)
{
	unsigned actions = statement_actions(c, *statement);
	c->replay->rewritten = NULL;
	if ((actions & (ACTION_OTHER | ACTION_TRANSACTION)) != 0 || sqlite3_stmt_isexplain(*statement)) {
		keep_lock(c);
		return true;
	}
	if (ends_transaction(c, *statement)) { /* it is about a savepoint */
		return true;
	}
	struct analysis *a = analyze(c, *statement);
	bool is_ready = a != NULL;
	if (a != NULL && !a->is_replayable) {
		keep_lock(c);
	}
	if (a != NULL && a->rewritten != NULL && (phase_of(c) != IS_ORDINARY || has_reserved_keys(c, a->table))) {
		is_ready = use_rewritten(c, a, statement);
	}
	if (!is_ready && !is_event_loop()) {
		keep_lock(c);
	}
	return is_ready || !is_event_loop();
}

static bool prepare_concurrent(struct connection *c, sqlite3_stmt **statement)
{
	if (ignores_transaction(c, *statement) || atomic_load(&c->commit->is_removed)) { /* then run.c refuses it */
		return true;
	}
	if (phase_of(c) == HAS_CONFLICT) {
		refuse(c, SQLITE_BUSY_SNAPSHOT, "%s", c->replay->conflict);
		return true;
	}
	if (phase_of(c) == IS_RECORDING && has_to_begin_again(c, *statement)) {
		park(c);
	}
	if (is_parked(c)) {
		require(c->view->store, holds_lock(c), "replay 1, a transaction is replayed under the write lock");
		if (!replay(c)) {
			return false;
		}
	}
	return c->code != 0 || choose_statement(c, statement);
}

bool prepare_to_run(struct connection *c, sqlite3_stmt **statement)
{
	if (c->replay != NULL) {
		c->replay->rewritten = NULL;
	}
	bool may_take_reserved = phase_of(c) == IS_ORDINARY && atomic_load(&c->view->store->reservers) > 0 &&
				 (statement_actions(c, *statement) & ACTION_INSERT) != 0 && takes_part(c);
	if (phase_of(c) == IS_ORDINARY && !may_take_reserved) {
		return true;
	}
	sqlite3_mutex_enter(sqlite3_db_mutex(c->db)); /* see statements/limits.c */
	c->run->resumed_at = now_ms();
	bool is_done = may_take_reserved ? choose_statement(c, statement) : prepare_concurrent(c, statement);
	sqlite3_mutex_leave(sqlite3_db_mutex(c->db));
	return is_done;
}

/* --- while it runs -------------------------------------------------------------------------------- */

static void begin_statement(struct connection *c, sqlite3_stmt *statement)
{
	struct replay_state *r = c->replay;
	struct record *record = &r->transaction.record;
	r->keys.has_looked = false;
	r->keys.highest = INT64_MIN;
	if (phase_of(c) != IS_RECORDING || (c->run->does & ACTION_TRANSACTION) != 0) {
		return;
	}
	record->size = c->run->begins_again ? record->complete : record->size;
	if (record->size != record->complete) {
		keep_lock(c);
		return;
	}
	r->time = system_time();
	r->transaction.has_written |= !sqlite3_stmt_readonly(statement);
	record_statement(c, statement, r->rewritten != NULL ? r->rewritten->text : sqlite3_sql(statement));
}

static int step_recorded(struct connection *c, sqlite3_stmt *statement)
{
	struct replay_state *r = c->replay;
	unsigned calls = c->program->calls;
	long long begun = worked_ns();
	r->is_recorded = true;
	fix_time(r->time);
	int rc = step_for_program(c, statement);
	fix_time(0);
	r->is_recorded = false;
	if (rc == SQLITE_ROW) {
		record_row(c, statement);
	} else {
		record_end(c, statement, rc);
	}
	r->transaction.cost += worked_ns() - begun;
	if (c->program->calls != calls || r->transaction.cost > (long long)MOST_COST_MS * NS_PER_MS) {
		keep_lock(c);
	}
	return rc == SQLITE_ROW && has_difference(&r->transaction.record) ? SQLITE_ABORT : rc;
}

static bool opts_in(sqlite3_stmt *statement)
{
	return begins_with(skip_blanks(sqlite3_sql(statement)), BEGIN_CONCURRENT);
}

int step_and_record(struct connection *c, sqlite3_stmt *statement)
{
	bool is_boundary = (c->run->does & ACTION_TRANSACTION) != 0;
	if (c->replay == NULL && !is_boundary) {
		return step_for_program(c, statement);
	}
	if (c->replay != NULL && !sqlite3_stmt_busy(statement)) {
		begin_statement(c, statement);
	}
	bool is_recorded = !is_boundary && (phase_of(c) == IS_RECORDING || phase_of(c) == IS_REPLAYING);
	int rc = is_recorded ? step_recorded(c, statement) : step_for_program(c, statement);
	notice_end(c);
	if (is_boundary && rc == SQLITE_DONE && opts_in(statement) && !c->is_read_only && takes_part(c)) {
		end_concurrent(c, IS_RECORDING);
	}
	return rc;
}
