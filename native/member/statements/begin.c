/* Resets a connection for its next statement or transaction, and runs the BEGIN that a request carries (protocol.md, 2.12). */
#include "begin.h"

void forget_last_statement(struct connection *c)
{
	atomic_store(&c->ends, GOES_ON);
	c->code = 0;
	c->run->is_bound = c->run->is_ahead = c->run->has_begun = c->run->is_committed = c->run->returns_rows = false;
	c->run->is_ready = c->run->begins_again = false;
	c->run->worked = c->run->taken = c->run->held = 0;
	c->run->begun_at = c->run->looked_at = now_ms();
}

void forget_last_transaction(struct connection *c)
{
	c->commit->written = (struct tables){ 0 };
	forget_rows(c);
	forget_dropped(c);
}

/* A deferred BEGIN reads neither a page nor the schema, so the event loop can run it. */
bool begin_transaction(struct connection *c)
{
	if (!sqlite3_get_autocommit(c->db)) {
		return false;
	}
	forget_last_statement(c);
	forget_last_transaction(c);
	c->run->removal = IS_NOT_ASKED;
	c->run->resumed_at = now_ms();
	atomic_store(&c->run->idle_since, now_ms());
	return sqlite3_exec(c->db, "BEGIN", NULL, NULL, NULL) == SQLITE_OK;
}
