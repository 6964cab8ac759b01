/* Refuses expressions that are too deep for the stack, before SQLite parses them.
 *
 * SQLite allows 1000 levels, but begins to count anew at COLLATE, in a row value and in a few other places. It can then build a
 * tree of any depth in a loop, and walk through it without asking for memory, which memory.c would notice. This file estimates
 * the depth from the text: too high rather than too low, so its limit is far above SQLite's.
 */
#include "statements.h"

#include <ctype.h>

enum {
	MOST_DEPTH = 10000,
	MOST_DEPTH_OF_READ = 1500, /* in the thread of the event loop */
	MOST_LEVELS = 2500,        /* of parentheses; SQLite's parser takes fewer */
};

/* What stands within one pair of parentheses: a list of expressions, each of terms that AND and OR join. */
struct level {
	int operators, inner; /* of the present term; and the depth of its deepest parentheses */
	int joins, term;      /* of the present expression; and the depth of its deepest earlier term */
	int deepest;          /* of the earlier expressions */
	int betweens;         /* whose AND has yet to come */
};

static int larger(int a, int b)
{
	return a > b ? a : b;
}

static int depth_of(const struct level *l)
{
	return larger(l->deepest, l->joins + larger(l->term, l->operators + l->inner));
}

/* `words`: each with a blank behind it. */
static bool is_among(const char *word, size_t size, const char *words)
{
	for (const char *each = words; *each != '\0'; each += strcspn(each, " ") + 1) {
		if (strcspn(each, " ") == size && sqlite3_strnicmp(each, word, (int)size) == 0) {
			return true;
		}
	}
	return false;
}

static void take_word(struct level *l, const char *word, size_t size)
{
	if (is_among(word, size, "and ") && l->betweens > 0) {
		l->betweens--;
	} else if (is_among(word, size, "and or ")) {
		l->term = larger(l->term, l->operators + l->inner);
		l->operators = l->inner = 0;
		l->joins++;
	} else if (is_among(word, size, "select when then else ")) {
		*l = (struct level){ .deepest = depth_of(l), .betweens = l->betweens };
	} else if (is_among(word, size, "end ")) {
		*l = (struct level){ .inner = depth_of(l), .betweens = l->betweens };
	} else if (is_among(word, size, "between collate glob in is isnull like match not notnull regexp ")) {
		l->operators++;
		l->betweens += is_among(word, size, "between ");
	}
}

static bool is_in_word(char c)
{
	return isalnum((unsigned char)c) || c == '_' || c == '$' || (c & 0x80) != 0;
}

/* Return the text behind the word, quotation, comment or other character at `at`. */
static const char *behind(const char *at)
{
	const char *ending = NULL, *from = at + 1;
	if (is_in_word(*at)) {
		while (is_in_word(*from)) {
			from++;
		}
	} else if ((at[0] == '-' && at[1] == '-') || (at[0] == '/' && at[1] == '*')) {
		ending = *at == '-' ? "\n" : "*/";
		from++;
	} else {
		ending = *at == '\'' ? "'" : *at == '"' ? "\"" : *at == '`' ? "`" : *at == '[' ? "]" : NULL;
	}
	const char *end = ending == NULL ? from : strstr(from, ending);
	return end == NULL ? "" : end + (ending == NULL ? 0 : strlen(ending));
}

/* Whether the first statement of the text is deeper than `most`. */
static bool is_deeper(const char *sql, int most)
{
	struct level levels[MOST_LEVELS], *l = levels;
	bool is_trigger = false, follows_step = false; /* its steps end with semicolons, and the last one with END, too */
	*l = (struct level){ 0 };
	for (const char *at = sql, *next; *at != '\0' && depth_of(l) <= most; at = next) {
		next = behind(at);
		if (is_in_word(*at)) {
			size_t size = (size_t)(next - at);
			is_trigger = (is_trigger || is_among(at, size, "trigger ")) && !(follows_step && is_among(at, size, "end "));
			follows_step = false;
			if (isalpha((unsigned char)*at)) {
				take_word(l, at, size);
			}
		} else if (next != at + 1) {
			continue;
		} else if ((*at == ';' && !is_trigger) || (*at == '(' && l == levels + MOST_LEVELS - 1)) {
			break;
		} else if (*at == '(') {
			*++l = (struct level){ 0 };
		} else if (*at == ')' && l > levels) {
			l--;
			l->inner = larger(l->inner, depth_of(l + 1) + 1);
		} else if (*at == ',' || *at == ';') {
			*l = (struct level){ .deepest = depth_of(l) };
			follows_step = *at == ';';
		} else {
			l->operators += strchr("+-*/%&|<>=~", *at) != NULL;
		}
	}
	return depth_of(l) > most;
}

bool is_too_deep(struct connection *c, const char *sql)
{
	int most = c->run->until != 0 ? MOST_DEPTH_OF_READ : MOST_DEPTH;
	if (strnlen(sql, (size_t)most) < (size_t)most || !is_deeper(sql, most)) {
		return false;
	}
	if (c->run->until != 0) {
		refuse(c, MEMBER_TOO_LONG, "the statement is nested too deeply for a short read of this member's copy");
	}
	refuse(c, SQLITE_ERROR, "Expression tree is too large (maximum depth 1000): compute a part of it in a table of its own");
	return true;
}
