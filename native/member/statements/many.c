/* Answers EXEC_MANY requests: one statement for many rows of values, many statements, or a batch (protocol.md, 2.6).
 *
 * libdqlite takes such a request for an EXEC_SQL with the first statement, and replicates what there is when that is done. Until
 * then, the others run here. So none runs after the end of a transaction, which would be replicated too late.
 */
#include "common/wire.h"
#include "engine.h"
#include "parking.h"

enum {
	MOST_MS = 250, /* after which no row or statement begins; the client sends the others again */
};

static const unsigned long long BATCH_FLAG = 1ULL << 63; /* in the first word, beside the number of statements */

bool begin_many(struct gateway *g, struct handle *request)
{
	struct connection *c = g->leader == NULL ? NULL : connection_of(g->leader->conn);
	if (c == NULL || request->cursor.cap < WORD) {
		return false; /* libdqlite refuses the request */
	}
	c->run->many = (struct many){ .is_running = true, .client = request->data };
	memcpy(&c->run->many.rows, request->cursor.p, WORD);
	unsigned long long statements = c->run->many.rows ^ BATCH_FLAG;
	if (statements > 0 && statements <= MAX_BATCH_STATEMENTS) {
		c->run->many.batch = statements;
		c->run->many.rows = 0;
	}
	memset((char *)request->cursor.p, 0, WORD); /* where EXEC_SQL has the id of the database */
	request->data = c;
	return true;
}

size_t batch_results_size(const struct many *many)
{
	return many->batch > 0 ? many->done * sizeof many->results[0] : 0;
}

void end_many(struct handle *request, int type)
{
	struct connection *c = request->data;
	request->data = c->run->many.client;
	c->run->many.is_running = false;
	/* What libdqlite has refused, or could not replicate, has changed nothing. */
	if (type == RESULT || c->run->many.has_failed || c->run->many.batch > 0) {
		memcpy(buffer__advance(request->buffer, WORD), &c->run->many.done, WORD);
		memcpy(buffer__advance(request->buffer, WORD), &c->run->many.changed, WORD);
	}
	if (type == RESULT) { /* even the smallest buffer has room */
		size_t size = batch_results_size(&c->run->many);
		memcpy(buffer__advance(request->buffer, size), c->run->many.results, size);
	}
}

const char *rest_of_text(struct connection *c, const char *rest)
{
	c->run->many.rest = rest;
	/* If a query with a tail, even an empty one, may not write now, libdqlite says "nonempty statement tail". */
	if (c->run->is_query && rest[strspn(rest, " \t\r\n\f;")] == '\0') {
		return NULL;
	}
	return c->run->many.is_running ? "" : rest;
}

void note_values(struct connection *c, unsigned long wanted, struct tuple_decoder *values)
{
	struct many *many = &c->run->many;
	many->values = values;
	if (!many->is_running || many->rows == 0) {
		return;
	}
	if ((many->rows ^ BATCH_FLAG) <= UINT32_MAX) {
		refuse(c, SQLITE_RANGE, "a batch must have 1 to %d statements", MAX_BATCH_STATEMENTS);
	} else if (many->rest[0] != '\0') {
		refuse(c, SQLITE_MISUSE, "only a single statement can run for many rows");
	} else if (wanted > 0 && tuple_decoder__remaining(values) / wanted < many->rows) {
		refuse(c, SQLITE_RANGE, "there are fewer values than %llu rows need", many->rows);
	}
}

/* Prepare the statement for the next row. */
static sqlite3_stmt *bind_next(struct connection *c, sqlite3_stmt *statement)
{
	sqlite3_reset(statement);
	if (bind_values(c, statement, c->run->many.values) != 0) {
		refuse(c, SQLITE_RANGE, "the values of row %llu cannot be read", c->run->many.done + 1);
	}
	return statement;
}

/* Compile the next statement of the text; NULL at its end, or after an error. */
static sqlite3_stmt *compile_next(struct connection *c)
{
	sqlite3_stmt *next = NULL;
	const char *rest;
	if (compile_statement(c, c->run->many.rest, &next, &rest) != SQLITE_OK) {
		keep_error(c);
	} else if (next != NULL && sqlite3_bind_parameter_count(next) > 0) {
		refuse(c, SQLITE_RANGE, "a statement that follows others cannot have parameters");
	} else if (next != NULL) {
		before_statement(c, &next);
	}
	return next;
}

/* Outside of a client's transaction, each row would be committed by itself, and would then break a deferred foreign key. */
static bool breaks_keys(struct connection *c)
{
	int count = 0, highest;
	return c->run->has_own_transaction &&
	       sqlite3_db_status(c->db, SQLITE_DBSTATUS_DEFERRED_FKS, &count, &highest, 0) == SQLITE_OK && count > 0;
}

static int run_next(struct connection *c, sqlite3_stmt *statement)
{
	bool changes_rows = (statement_actions(c, statement) & (ACTION_WRITE | ACTION_OTHER)) == ACTION_WRITE;
	bool is_further_row = c->run->many.rows > 0 && c->run->many.done > 0;
	c->run->handle = statement;
	/* What run.c does before a statement still holds for its next row, if the transaction has its version of the database, and the
	 * connection's memory has not changed.
	 */
	c->run->has_begun = changes_rows && is_further_row && c->view->version != NULL && c->run->taken == 0;
	if (c->run->has_begun && may_change_old_rows(c, statement)) { /* the end of the last row has turned this off */
		watch_replacing(c, insert_target(c, statement));
	}
	c->run->worked = c->run->taken = 0;
	int rc = run_to_end(c, statement);
	if (rc == SQLITE_DONE && c->run->many.batch == 0 && breaks_keys(c)) {
		refuse(c, SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed");
		rc = SQLITE_ERROR;
	}
	if (rc == SQLITE_DONE) {
		c->run->many.done++;
		c->run->many.changed += changes_rows ? (unsigned long long)sqlite3_changes64(c->db) : 0;
	} else { /* libdqlite asks for the error when other functions of SQLite have succeeded */
		keep_error(c);
	}
	return rc;
}

static int run_all(struct connection *c, sqlite3_stmt *first)
{
	struct many *many = &c->run->many;
	long long until = now_ms() + MOST_MS;
	/* libdqlite lets one connection write at a time, and has looked at the first statement only. */
	bool is_alone = c->run->is_out_of_turn || sqlite3_stmt_readonly(first);
	int rc = run_next(c, first);
	while (rc == SQLITE_DONE && !is_alone && !sqlite3_get_autocommit(c->db) && now_ms() <= until) {
		if (many->rows > 0 && many->done >= many->rows) {
			break;
		}
		sqlite3_stmt *next = many->rows > 0 ? bind_next(c, first) : compile_next(c);
		if (next == NULL) {
			rc = c->code == 0 ? rc : SQLITE_ERROR;
			break;
		}
		rc = run_next(c, next);
		if (next != first) {
			__wrap_sqlite3_finalize(next);
		}
	}
	return rc;
}

/* Compile and bind the next statement of a batch, whose text comes before its values. After an error, `c->code` is set. */
static sqlite3_stmt *next_of_batch(struct connection *c)
{
	struct many *many = &c->run->many;
	struct value sql;
	if (tuple_decoder__remaining(many->values) == 0 || tuple_decoder__next(many->values, &sql) != 0 || sql.type != SQLITE_TEXT) {
		refuse(c, SQLITE_RANGE, "the text of statement %llu cannot be read", many->done + 1);
		return NULL;
	}

	sqlite3_stmt *next = NULL;
	const char *rest;
	c->run->handle = NULL;
	c->run->worked = c->run->taken = 0; /* each statement has the limits for itself */
	if (compile_statement(c, sql.text, &next, &rest) != SQLITE_OK) {
		keep_error(c);
	}
	if (next == NULL) {
		return NULL;
	}

	before_statement(c, &next);
	bool has_values = tuple_decoder__remaining(many->values) >= (unsigned long)sqlite3_bind_parameter_count(next);
	if (!has_values || bind_values(c, next, many->values) != 0) {
		if (sqlite3_errcode(c->db) == SQLITE_TOOBIG) {
			keep_error(c);
		}
		refuse(c, SQLITE_RANGE, "the values of statement %llu cannot be read", many->done + 1);
	}
	return next;
}

/* Only a write is sure to have the write lock, and to leave the transaction open. */
static int run_in_batch(struct connection *c, sqlite3_stmt *statement)
{
	struct many *many = &c->run->many;
	bool writes = statement != NULL && (statement_actions(c, statement) & ACTION_WRITE) != 0 && !sqlite3_stmt_readonly(statement);
	if (!writes || sqlite3_stmt_isexplain(statement) || c->run->is_out_of_turn || many->rest[0] != '\0') {
		refuse(c, SQLITE_MISUSE, "statement %llu of the batch is not a single write", many->done + 1);
		return SQLITE_ERROR;
	}

	unsigned long long index = many->done;
	if (index > 0 && !c->run->has_own_transaction) { /* the client's timeout counts for each statement */
		show_next_statement(c, statement);
	}
	int rc = run_next(c, statement);
	many->results[index].last_rowid = sqlite3_last_insert_rowid(c->db);
	many->results[index].changed = sqlite3_changes64(c->db);
	return rc;
}

static int run_batch(struct connection *c, sqlite3_stmt *first)
{
	int rc = run_in_batch(c, first);
	while (rc == SQLITE_DONE && c->run->many.done < c->run->many.batch) {
		sqlite3_stmt *next = next_of_batch(c);
		rc = run_in_batch(c, next);
		__wrap_sqlite3_finalize(next);
	}
	return rc;
}

int run_many(struct connection *c, sqlite3_stmt *first)
{
	/* Locked to the end of the transaction, as a single statement is: see limits.c. */
	sqlite3_mutex *lock = sqlite3_db_mutex(c->db);
	sqlite3_mutex_enter(lock);
	bool is_batch = c->run->many.batch > 0;
	int rc = is_batch ? run_batch(c, first) : run_all(c, first);
	c->run->many.has_failed = rc != SQLITE_DONE;
	if (rc != SQLITE_DONE && !is_batch && atomic_load(&c->ends) != GOES_ON && sqlite3_get_autocommit(c->db)) {
		c->run->many.done = 0; /* who cancels a request does not want its first part, either */
	}
	rc = end_own_transaction(c, rc);
	c->run->handle = first;
	note_schema_change(c, first);
	sqlite3_mutex_leave(lock);
	return rc;
}
