/* Rewrites an INSERT so that keys.c chooses its keys, for which SQLite has no hook.
 *
 *   INSERT INTO t (a) VALUES (?)         becomes  INSERT INTO t (_rowid_, a) VALUES (dqlite_key(NULL), ?)
 *   INSERT INTO t (id, a) VALUES (?, ?)  becomes  INSERT INTO t (id, a) VALUES (dqlite_key(?), ?)
 *
 * SQLite has compiled all texts that come here.
 */
#include "inside.h"

#include <ctype.h>

enum { MAX_ROWS = 500 }; /* SQLite has a fast way for rows of constants, which a function rules out */
enum { MOST_NAME = 255, NO_PLACE = -1, TWO_KEYS = -2 };

/* --- tokens --------------------------------------------------------------------------------------- */

static bool is_in_word(char c)
{
	return (unsigned char)c >= 0x80 || isalnum((unsigned char)c) || c == '_' || c == '$';
}

/* The character that ends a token which begins with this one; NUL unless that is a quote. */
static char closing_quote(char c)
{
	return c == '[' ? ']' : c == '\'' || c == '"' || c == '`' ? c : '\0';
}

static const char *end_of_token(const char *at)
{
	char quote = closing_quote(*at);
	if (quote != '\0') {
		do {
			const char *end = strchr(at + 1, quote);
			at = end == NULL ? at + strlen(at) : end + 1;
		} while (*at == quote && quote != ']');
		return at;
	}
	const char *end = at;
	while (is_in_word(*end)) {
		end++;
	}
	return end == at && *at != '\0' ? at + 1 : end;
}

static const char *next_token(const char *at)
{
	return skip_blanks(end_of_token(at));
}

static bool is_word(const char *at, const char *word)
{
	return begins_with(at, word) && !is_in_word(at[strlen(word)]);
}

/* Copy the token without its quotes. */
static const char *unquoted(const char *at, char name[MOST_NAME + 1])
{
	char quote = closing_quote(*at);
	size_t size = 0;
	const char *end = end_of_token(at) - (quote != '\0');
	for (at += quote != '\0'; at < end && size < MOST_NAME; at += *at == quote ? 2 : 1) {
		name[size++] = *at;
	}
	name[size] = '\0';
	return name;
}

static bool is_listed(const char *at, names list)
{
	char name[MOST_NAME + 1];
	return has_name(list, unquoted(at, name));
}

bool mentions(const char *sql, names list)
{
	const char *at = skip_blanks(sql);
	while (*at != '\0' && (*at == '\'' || !is_listed(at, list))) {
		at = next_token(at);
	}
	return *at != '\0';
}

bool mentions_name(const char *sql, const char *name)
{
	names list = NULL;
	add_name(&list, name);
	bool is_so = mentions(sql, list);
	free_names(&list);
	return is_so;
}

void find_insert_targets(const char *sql, names *tables)
{
	char name[MOST_NAME + 1];
	for (const char *at = skip_blanks(sql); *at != '\0'; at = next_token(at)) {
		if (is_word(at, "INTO")) {
			at = next_token(at);
			at = *next_token(at) == '.' ? next_token(next_token(at)) : at;
			add_name(tables, unquoted(at, name));
		}
	}
}

/* The word with which the rows of an INSERT begin; WITH also if that begins the statement. */
static const char *find_rows(const char *at)
{
	while (*at != '\0' && !is_word(at, "VALUES") && !is_word(at, "DEFAULT") && !is_word(at, "SELECT") && !is_word(at, "WITH")) {
		at = next_token(at);
	}
	return at;
}

bool inserts_values(const char *sql)
{
	const char *rows = find_rows(skip_blanks(sql));
	return is_word(rows, "VALUES") || is_word(rows, "DEFAULT");
}

bool inserts_many_rows(const char *sql)
{
	int rows = 0;
	for (const char *at = find_rows(skip_blanks(sql)); *at != '\0' && rows <= MAX_ROWS; at = next_token(at)) {
		rows += *at == '(';
	}
	return rows > MAX_ROWS;
}

bool runs_before_insert(const char *sql)
{
	const char *last = sql, *at = sql;
	while (*at != '\0' && !is_word(at, "INSERT") && !is_word(at, "UPDATE") && !is_word(at, "DELETE")) {
		last = at;
		at = next_token(at);
	}
	return is_word(at, "INSERT") && !is_word(last, "AFTER");
}

/* Return the comma or the parenthesis behind an item of a list. */
static const char *end_of_item(const char *at)
{
	for (int depth = 0; *at != '\0' && (depth > 0 || (*at != ',' && *at != ')')); at = next_token(at)) {
		depth += (*at == '(') - (*at == ')');
	}
	return at;
}

/* --- the new text --------------------------------------------------------------------------------- */

struct text {
	sqlite3_str *out;
	const char *copied; /* how far the old one is */
};

static void insert_at(struct text *t, const char *at, const char *addition)
{
	sqlite3_str_append(t->out, t->copied, (int)(at - t->copied));
	sqlite3_str_appendall(t->out, addition);
	t->copied = at;
}

/* `*at` is the parenthesis before the columns, and becomes the token behind them. Return the place of the key among them. */
static int rewrite_columns(struct text *t, const char **at, names of_key)
{
	const char *first = *at + 1;
	int key_place = NO_PLACE, place = 0;
	do {
		*at = next_token(*at);
		if (is_listed(*at, of_key)) {
			key_place = key_place == NO_PLACE ? place : TWO_KEYS;
		}
		place++;
		*at = end_of_item(*at);
	} while (**at == ',');
	*at = next_token(*at);
	if (key_place == NO_PLACE) {
		insert_at(t, first, "_rowid_, ");
	}
	return key_place;
}

static void add_columns(struct text *t, const char *at, names stored)
{
	const char *all = sqlite3_str_value(stored);
	insert_at(t, at, " (_rowid_");
	for (int i = 0; i < sqlite3_str_length(stored); i += (int)strlen(all + i) + 1) {
		sqlite3_str_appendf(t->out, ", \"%w\"", all + i);
	}
	sqlite3_str_appendall(t->out, ") ");
}

/* `at` is the parenthesis before a row's values. Return the token behind them. */
static const char *rewrite_row(struct text *t, const char *at, int key_place)
{
	int place = 0;
	if (key_place == NO_PLACE) {
		insert_at(t, at + 1, KEY_FUNCTION "(NULL), ");
	}
	do {
		const char *value = next_token(at);
		at = end_of_item(value);
		if (place++ == key_place) {
			insert_at(t, value, KEY_FUNCTION "(");
			insert_at(t, at, ")");
		}
	} while (*at == ',');
	return next_token(at);
}

/* `at` is what follows the table's name. Return the token behind the rows; NULL if they are no plain VALUES. */
static const char *rewrite_rows(struct text *t, const char *at, const struct columns *columns)
{
	int key_place = columns->key_place;
	if (is_word(at, "DEFAULT")) {
		insert_at(t, at, " (_rowid_) VALUES (" KEY_FUNCTION "(NULL)) ");
		return t->copied = next_token(next_token(at));
	}
	if (*at == '(') {
		key_place = rewrite_columns(t, &at, columns->of_key);
	} else if (key_place == NO_PLACE) {
		add_columns(t, at, columns->stored);
	}
	if (key_place == TWO_KEYS || !is_word(at, "VALUES")) {
		return NULL;
	}
	do {
		at = rewrite_row(t, next_token(at), key_place);
	} while (*at == ',');
	return at;
}

char *rewrite_insert(const char *sql, const struct columns *columns)
{
	const char *at = skip_blanks(sql);
	if (!is_word(at, "INSERT") && !is_word(at, "REPLACE")) {
		return NULL;
	}
	for (const char *rows = find_rows(at); at < rows && *at != '(';) {
		at = next_token(at);
	}
	struct text t = { sqlite3_str_new(NULL), sql };
	at = rewrite_rows(&t, at, columns);
	if (at != NULL && (*at == '\0' || is_word(at, "ON") || is_word(at, "RETURNING"))) {
		sqlite3_str_appendall(t.out, t.copied);
	} else {
		sqlite3_str_reset(t.out);
	}
	return sqlite3_str_finish(t.out);
}
