/* The operator REGEXP, for which SQLite has the syntax but no function. Patterns are those of Python; see pattern.c. */
#include "functions.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>

/* Steps of a search from one place of the text, and KiB of memory; some patterns would need billions. */
enum { MOST_STEPS = 1000000, MOST_MEMORY = 65536 };

enum { STEPS = 16 /* between two looks at whether the statement has to end */ };

struct search {
	struct connection *connection;
	unsigned steps;
};

/* PCRE2 calls this before each item of the pattern. A search begins at each character of the text, so that it can take hours. */
static int look(pcre2_callout_block *place, void *search)
{
	struct search *s = search;
	(void)place;
	return ++s->steps % STEPS == 0 && check_progress(s->connection) ? PCRE2_ERROR_CALLOUT : 0;
}

static void free_pattern(void *pattern)
{
	pcre2_code_free(pattern);
}

/* Compile a pattern, or return the one that SQLite has kept from the last row. */
static pcre2_code *compile(sqlite3_context *context, sqlite3_value *text)
{
	pcre2_code *pattern = sqlite3_get_auxdata(context, 0);
	if (pattern != NULL) {
		return pattern;
	}
	int error;
	size_t place;
	const char *written = (const char *)sqlite3_value_text(text);
	bool has_nul = written != NULL && strlen(written) != (size_t)sqlite3_value_bytes(text);
	char *translated = written == NULL || has_nul ? NULL : translate_pattern(written);
	if (translated == NULL) {
		sqlite3_result_error(context, has_nul ? "a regular expression must have \\0 in place of NUL" : "out of memory", -1);
		return NULL;
	}
	uint32_t options = PCRE2_UTF | PCRE2_UCP | PCRE2_MATCH_INVALID_UTF | PCRE2_AUTO_CALLOUT | PCRE2_ALT_CIRCUMFLEX;
	pattern = pcre2_compile((PCRE2_SPTR)translated, PCRE2_ZERO_TERMINATED, options, &error, &place, NULL);
	sqlite3_free(translated);
	if (pattern == NULL) { /* the pattern as it was written may be shorter, and tells the place of a mistake */
		pattern = pcre2_compile((PCRE2_SPTR)written, PCRE2_ZERO_TERMINATED, options, &error, &place, NULL);
	}
	if (pattern == NULL) {
		char reason[128];
		pcre2_get_error_message(error, (unsigned char *)reason, sizeof reason);
		char *message =
			sqlite3_mprintf("invalid regular expression '%s' at character %d: %s", written, (int)place, reason);
		sqlite3_result_error(context, message, -1);
		sqlite3_free(message);
		return NULL;
	}
	sqlite3_set_auxdata(context, 0, pattern, free_pattern);
	return sqlite3_get_auxdata(context, 0); /* NULL if memory was short */
}

/* regexp(pattern, text): whether a part of the text matches. `text REGEXP pattern` calls it. */
static void regexp(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	if (sqlite3_value_type(values[0]) == SQLITE_NULL || sqlite3_value_type(values[1]) == SQLITE_NULL) {
		return;
	}
	pcre2_code *pattern = compile(context, values[0]);
	pcre2_match_context *limits = pcre2_match_context_create(NULL);
	pcre2_match_data *found = pattern == NULL ? NULL : pcre2_match_data_create(1, NULL);
	if (limits != NULL && found != NULL) {
		pcre2_set_match_limit(limits, MOST_STEPS);
		pcre2_set_heap_limit(limits, MOST_MEMORY);
		struct search search = { .connection = connection_of(sqlite3_context_db_handle(context)) };
		pcre2_set_callout(limits, look, &search);
		const unsigned char *text = sqlite3_value_text(values[1]);
		int rc = pcre2_match(pattern, text, (size_t)sqlite3_value_bytes(values[1]), 0, 0, found, limits);
		if (rc >= 0 || rc == PCRE2_ERROR_NOMATCH) {
			sqlite3_result_int(context, rc >= 0);
		} else {
			sqlite3_result_error(context, "the regular expression is too complex for the text", -1);
		}
	}
	pcre2_match_data_free(found);
	pcre2_match_context_free(limits);
}

int add_regexp(sqlite3 *db)
{
	int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS;
	return sqlite3_create_function(db, "regexp", 2, flags, NULL, regexp, NULL, NULL);
}

/* For a program whose own regexp() treats line ends in another way. */
static void one_line_regexp(sqlite3_context *context, int count, sqlite3_value **values)
{
	const unsigned char *text = sqlite3_value_text(values[1]);
	if (text != NULL && memchr(text, '\n', (size_t)sqlite3_value_bytes(values[1])) != NULL) {
		refuse_missing(connection_of(sqlite3_context_db_handle(context)), "function", "regexp");
		sqlite3_result_error(context, "missing function", -1);
	} else {
		regexp(context, count, values);
	}
}

int add_one_line_regexp(sqlite3 *db)
{
	int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS;
	return sqlite3_create_function(db, "regexp", 2, flags, NULL, one_line_regexp, NULL, NULL);
}
