/* What a client's program has set for its own connection: protocol.md, 2.4.
 *
 * A program for sqlite3 may replace a function or a collation of SQLite by one that gives other results. Members do not have
 * that one. So the client says which it is, and its connection gets a stand-in that fails the statements which need it: also in
 * a view, a trigger, an index or a default value.
 */
#include "functions.h"

#include <stdio.h>
#include <stdlib.h>

enum { MOST_STAND_INS = 200, MOST_NAME = 63 };

static __thread bool has_wrong_order; /* in the step that runs */

void refuse_missing(struct connection *c, const char *kind, const char *name)
{
	refuse(c, SQLITE_AUTH, "the members do not have the program's %s '%s'", kind, name);
}

/* --- functions ------------------------------------------------------------------------------------ */

static void fail(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	refuse_missing(connection_of(sqlite3_context_db_handle(context)), "function", sqlite3_user_data(context));
	sqlite3_result_error(context, "missing function", -1);
}

/* An aggregate of no rows is NULL, as in sqlite3. */
static void give_null(sqlite3_context *context)
{
	(void)context;
}

static int add_function(struct connection *c, const char *name, int parameters, bool is_aggregate)
{
	/* With these flags, a schema that uses the function can still be read. */
	int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS;
	char *own = sqlite3_mprintf("%s", name);
	if (own == NULL) {
		return SQLITE_NOMEM;
	}
	if (is_aggregate) {
		return sqlite3_create_window_function(c->db, name, parameters, flags, own, fail, give_null, give_null, fail,
						      sqlite3_free);
	}
	return sqlite3_create_function_v2(c->db, name, parameters, flags, own, fail, NULL, NULL, sqlite3_free);
}

/* --- collations ----------------------------------------------------------------------------------- */

enum order { BINARY, NOCASE, RTRIM };
static const char *const orders[] = { "binary", "nocase", "rtrim" };
enum { END = -1, NOT_ASCII = 0x80 };

struct collation {
	struct connection *connection;
	enum order order;
	bool is_known[NOT_ASCII + 1]; /* the characters that the program's NOCASE orders as SQLite's does; the last: all others */
};

static int folded(const unsigned char *text, int size, int i)
{
	return i == size ? END : text[i] >= 'A' && text[i] <= 'Z' ? text[i] + ('a' - 'A') : text[i];
}

/* Whether a character in UTF-8 has no letter of ASCII in its other case, as ß has SS. */
static bool stays_foreign(const unsigned char *text, int size)
{
	static const unsigned ranges[][2] = {
		{ 0xc39f, 0xc39f },     { 0xc4b0, 0xc4b1 },     { 0xc589, 0xc589 },     { 0xc5bf, 0xc5bf },
		{ 0xc7b0, 0xc7b0 },     { 0xe1ba96, 0xe1ba9e }, { 0xe284aa, 0xe284aa }, { 0xefac80, 0xefac86 },
	};
	int length = text[0] < 0xe0 ? 2 : 3;
	unsigned bytes = 0;
	for (int i = 0; i < length && i < size; i++) {
		bytes = bytes << 8 | text[i];
	}
	for (size_t i = 0; i < sizeof ranges / sizeof *ranges; i++) {
		if (bytes >= ranges[i][0] && bytes <= ranges[i][1]) {
			return false;
		}
	}
	return true;
}

static bool is_known(const struct collation *o, const unsigned char *text, int size, int i)
{
	if (i == size) {
		return o->is_known['a'];
	}
	return text[i] < NOT_ASCII ? o->is_known[text[i]] : o->is_known[NOT_ASCII] && stays_foreign(text + i, size - i);
}

/* Whether the first characters in which two texts differ have the same order in the program's NOCASE as in SQLite's. */
static bool is_decided(const struct collation *o, const unsigned char *a, int a_size, const unsigned char *b, int b_size)
{
	int i = 0;
	while (i < a_size && folded(a, a_size, i) == folded(b, b_size, i)) {
		i++;
	}
	bool are_foreign = folded(a, a_size, i) >= NOT_ASCII && folded(b, b_size, i) >= NOT_ASCII;
	return !are_foreign && is_known(o, a, a_size, i) && is_known(o, b, b_size, i);
}

/* SQLite takes no error from here, and goes on for a while. It gets its own order, so that no index is damaged. */
static int compare(void *collation, int a_size, const void *a, int b_size, const void *b)
{
	const struct collation *o = collation;
	if (a_size == b_size && (a_size == 0 || memcmp(a, b, (size_t)a_size) == 0)) {
		return 0;
	}
	if (o->order != NOCASE || !is_decided(o, a, a_size, b, b_size)) {
		refuse_missing(o->connection, "collation", orders[o->order]);
		note_wrong_order();
	}
	while (o->order == RTRIM && a_size > 0 && ((const char *)a)[a_size - 1] == ' ') {
		a_size--;
	}
	while (o->order == RTRIM && b_size > 0 && ((const char *)b)[b_size - 1] == ' ') {
		b_size--;
	}
	int size = a_size < b_size ? a_size : b_size;
	int order = size == 0 ? 0 : o->order == NOCASE ? sqlite3_strnicmp(a, b, size) : memcmp(a, b, (size_t)size);
	return order != 0 ? order : a_size - b_size;
}

static int add_collation(struct connection *c, const char *name, const char *known)
{
	enum order order = BINARY;
	while (order < RTRIM && strcmp(name, orders[order]) != 0) {
		order++;
	}
	struct collation *o = strcmp(name, orders[order]) == 0 ? calloc(1, sizeof *o) : NULL;
	if (o == NULL) {
		return SQLITE_ERROR;
	}
	o->connection = c;
	o->order = order;
	for (const unsigned char *each = (const unsigned char *)known; *each != '\0'; each++) {
		o->is_known[*each < NOT_ASCII ? *each : NOT_ASCII] = true;
	}
	int rc = sqlite3_create_collation_v2(c->db, name, SQLITE_UTF8, o, compare, free);
	if (rc != SQLITE_OK) {
		free(o);
	}
	return rc;
}

void note_wrong_order(void)
{
	has_wrong_order = true;
}

int step_for_program(struct connection *c, sqlite3_stmt *statement)
{
	has_wrong_order = false;
	use_zone_of(c);
	int rc = sqlite3_step(statement);
	use_zone_of(NULL);
	if (!has_wrong_order || c->run->is_committed || (rc != SQLITE_ROW && rc != SQLITE_DONE)) {
		return rc;
	}
	/* What the statement has written can only be taken back with its transaction, as after sqlite3_interrupt(). */
	sqlite3_reset(statement);
	if (!sqlite3_stmt_readonly(statement) && !sqlite3_get_autocommit(c->db)) {
		end_by_rollback(c);
	}
	return SQLITE_ERROR;
}

/* --- PRAGMA dqlite_program ------------------------------------------------------------------------ */

static bool add_stand_in(struct connection *c, const char *text)
{
	char kind[MOST_NAME + 1], name[MOST_NAME + 1];
	int parameters, size = 0;
	if (sscanf(text, "%63s %63s %4d%n", kind, name, &parameters, &size) != 3 || ++c->program->stand_ins > MOST_STAND_INS) {
		return false;
	}
	if (strcmp(kind, "collation") == 0) {
		return add_collation(c, name, text + size + (text[size] != '\0')) == SQLITE_OK;
	}
	if (strcmp(kind, "lines") == 0) {
		return add_one_line_regexp(c->db) == SQLITE_OK;
	}
	bool is_aggregate = strcmp(kind, "aggregate") == 0;
	return (is_aggregate || strcmp(kind, "function") == 0) && add_function(c, name, parameters, is_aggregate) == SQLITE_OK;
}

/* Unlike PRAGMA foreign_keys, this also works inside a transaction. */
static bool switch_foreign_keys(struct connection *c, const char *text)
{
	bool is_on = strcmp(text, "foreign_keys 1") == 0;
	if (!is_on && strcmp(text, "foreign_keys 0") != 0) {
		return false;
	}
	return sqlite3_db_config(c->db, SQLITE_DBCONFIG_ENABLE_FKEY, (int)is_on, (int *)NULL) == SQLITE_OK;
}

/* It takes effect while it is compiled, as SQLite's PRAGMA case_sensitive_like does, which also replaces functions. */
int authorize_program(struct connection *c, const char *value)
{
	if (c->leader == NULL) { /* all clients share such a connection */
		refuse(c, MEMBER_FOR_LEADER, "PRAGMA dqlite_program is for the leader, not for a read of this member's copy");
	} else if (value == NULL || !(change_zone(c, value) || switch_foreign_keys(c, value) || add_stand_in(c, value))) {
		refuse(c, SQLITE_ERROR, "PRAGMA dqlite_program needs a time zone, a setting, or one of at most %d stubs", MOST_STAND_INS);
	}
	return c->code == 0 ? SQLITE_IGNORE : SQLITE_DENY;
}
