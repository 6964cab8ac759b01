/* Notes since when a connection holds the write lock, and what it ran last. server/writers.c reports that. */
#include "engine.h"
#include "statements.h"

bool holds_lock(const struct connection *c)
{
	return c->leader != NULL && c->leader->db->active_leader == c->leader;
}

void note_turn(struct connection *c)
{
	c->run->writing.since = now_ms();
	c->run->writing.is_logged = false;
}

void note_statement(struct connection *c, sqlite3_stmt *statement, bool is_read)
{
	if (!holds_lock(c)) {
		if (is_read) {
			return;
		}
		note_turn(c);
	}
	const char *sql = statement_text(c, statement);
	size_t size = sql == NULL ? 0 : strnlen(sql, sizeof c->run->writing.last - 1);
	while (size > 0 && (sql[size] & 0xc0) == 0x80) { /* cut it between two characters */
		size--;
	}
	memcpy(c->run->writing.last, size == 0 ? "" : sql, size);
	c->run->writing.last[size] = '\0';
}

void note_answer(struct connection *c)
{
	atomic_store(&c->run->writing.answered_at, now_ms());
}
