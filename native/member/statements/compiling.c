/* Compiles clients' statements in the threads of the pool.
 *
 * libdqlite compiles them in the thread of the event loop, which answers nobody meanwhile. That can take any time, whatever the
 * length of the text: SQLite may have to read the schema, or expand views.
 *
 * So unless a statement was kept (statements.c), libdqlite gets a placeholder that only reads. It waits for Raft as it does for
 * any read, and gives the placeholder to the pool, where the text is compiled. A statement that needs no turn as the writer runs
 * at once. Any other is given to libdqlite again. Either way, libdqlite takes the compiling for a statement that runs, and knows
 * what to do if the member stops or loses its leadership.
 */
#include "engine.h"
#include "parking.h"

struct connection *connection_for(struct exec *exec)
{
	struct gateway *g = exec->data;
	return connection_of(g->leader->conn);
}

const char *statement_text(struct connection *c, sqlite3_stmt *statement)
{
	return statement == NULL || statement == c->run->placeholder ? c->run->compiling.sql : sqlite3_sql(statement);
}

/* --- in a thread of the pool ---------------------------------------------------------------------- */

static bool may_run_at_once(struct connection *c, struct exec *exec)
{
	bool has_turn = c->run->compiling.is_writer || (sqlite3_stmt_readonly(exec->stmt) && !waits_for_replay(c, exec->stmt));
	/* libdqlite refuses a query that something follows. */
	return c->run->compiling.work != NULL && has_turn && (!c->run->is_query || exec->tail == NULL);
}

bool compile_first(struct connection *c, struct exec *exec)
{
	sqlite3_stmt *statement = NULL;
	if (exec->stmt != c->run->placeholder) {
		return true;
	}
	c->run->resumed_at = now_ms();
	before_statement(c, &exec->stmt);
	if (has_to_end(c) || c->code != 0 || compile_statement(c, c->run->compiling.sql, &statement, &exec->tail) != SQLITE_OK) {
		leader_exec_result(exec, RAFT_ERROR);
	} else if (statement != NULL) {
		exec->stmt = statement;
		if (may_run_at_once(c, exec)) {
			return true;
		}
		c->run->compiling.goes_on = c->run->compiling.work != NULL;
		c->run->has_nothing_to_write = c->run->compiling.goes_on && has_nothing_to_write(c, statement);
	}
	statement_rests(c, false);
	return false;
}

/* Freeing a statement of 100 MB takes as long as an election. */
void finalize_if_large(struct connection *c, struct exec *exec)
{
	if (c->run->compiling.sql != NULL && is_large(c, exec->stmt)) {
		__wrap_sqlite3_finalize(exec->stmt);
		exec->stmt = c->run->placeholder;
	}
}

/* --- in the thread of the event loop -------------------------------------------------------------- */

/* The work for a PREPARE request. */
static void only_compile(struct exec *exec)
{
	if (give_to_pool(exec, NULL) != 0) {
		leader_exec_result(exec, RAFT_NOMEM);
		leader_exec_resume(exec);
	}
}

/* Called by libdqlite when it is done with the placeholder, or with the statement that has taken its place. */
static void finish(struct exec *exec)
{
	struct connection *c = connection_for(exec);
	if (c->run->compiling.goes_on) {
		c->leader->pending++; /* keeps the connection open until resume_compiled() */
		return;
	}
	exec->sql = c->run->compiling.sql;
	exec->stmt = exec->stmt == c->run->placeholder ? NULL : exec->stmt;
	c->run->compiling.sql = NULL;
	c->run->has_nothing_to_write = false;
	c->run->compiling.done(exec);
}

void resume_compiled(struct connection *c, struct exec *exec)
{
	if (c->run->compiling.goes_on && has_to_end(c)) {
		c->run->compiling.goes_on = false;
		leader_exec_result(exec, RAFT_ERROR);
	}
	bool goes_on = c->run->compiling.goes_on;
	leader_exec_resume(exec); /* frees `c` if libdqlite waits to close it */
	if (goes_on) {
		/* Not in finish(), where libdqlite would let the statement wait for other writers without a limit. */
		c->run->compiling.goes_on = false;
		c->leader->pending--;
		leader_exec(c->leader, exec, c->run->compiling.work, finish);
	}
}

void __wrap_leader_exec(struct leader *l, struct exec *exec, exec_work_cb work, exec_done_cb done)
{
	struct connection *c = connection_of(l->conn);
	if (exec->sql != NULL && work != NULL) {
		exec->stmt = kept_statement(c, exec->sql, &exec->tail);
	}
	if (exec->stmt == NULL && c->run->placeholder == NULL) {
		sqlite3_prepare_v2(c->db, "BEGIN", -1, &c->run->placeholder, NULL); /* a SELECT would read the schema */
	}
	if (exec->stmt != NULL) {
		exec->sql = NULL;
	} else if (c->run->placeholder != NULL) { /* else memory is short, and the request fails */
		c->run->compiling = (struct compiling){ .sql = exec->sql, .work = work, .done = done };
		exec->sql = NULL;
		exec->stmt = c->run->placeholder;
		work = work == NULL ? only_compile : work;
		done = finish;
	}
	if (l->pending > 0) { /* a further statement of a text */
		note_waiter(c);
	}
	leader_exec(l, exec, work, done);
}

const char *skip_blanks(const char *sql)
{
	for (;;) {
		sql += strspn(sql, " \t\r\n\f;");
		const char *ending = strncmp(sql, "--", 2) == 0 ? "\n" : strncmp(sql, "/*", 2) == 0 ? "*/" : NULL;
		if (ending == NULL) {
			return sql;
		}
		const char *end = strstr(sql + 2, ending);
		sql = end == NULL ? "" : end + strlen(ending);
	}
}

/* libdqlite calls this only to see whether a second statement follows the first. */
int __wrap_sqlite3_prepare_v2(sqlite3 *db, const char *sql, int size, sqlite3_stmt **out, const char **tail)
{
	(void)db, (void)size, (void)tail;
	*out = NULL;
	return *skip_blanks(sql) == '\0' ? SQLITE_OK : SQLITE_ERROR;
}
