/* Writes a regular expression of Python's module re so that it means the same to PCRE2. */
#include "functions.h"

#define WORD "\\p{L}\\p{N}_"
/* PCRE2's \w also has combining marks and connecting punctuation, and its \s lacks four separators. */
#define NO_WORD "\\W\\p{Mn}\\x{203f}\\x{2040}\\x{2054}\\x{fe33}\\x{fe34}\\x{fe4d}-\\x{fe4f}\\x{ff3f}"
#define SPACE "\\p{Z}\\t-\\r\\x1c-\\x1f\\x85"

/* What an escape sequence becomes outside of a set, and inside of one; NULL: it stays. */
static const struct {
	char letter;
	bool is_of_unicode; /* it stays after the flag (?a) */
	const char *outside, *inside;
} escapes[] = {
	{ 'Z', false, "\\z", NULL },
	{ 'v', false, "\\x0b", "\\x0b" },
	{ 'w', true, "[" WORD "]", WORD },
	{ 'W', true, "[^" WORD "]", NO_WORD },
	{ 's', true, "[" SPACE "]", SPACE },
	{ 'S', true, "[^" SPACE "]", NULL },
	{ 'b', true, "(?:(?<=[" WORD "])(?![" WORD "])|(?<![" WORD "])(?=[" WORD "]))", NULL },
	{ 'B', true, "(?:(?<=[" WORD "])(?=[" WORD "])|(?<![" WORD "])(?![" WORD "]))", NULL },
};

struct reader {
	const char *next;
	sqlite3_str *out;
	bool is_in_set, is_ascii, is_verbose;
};

static void copy(struct reader *r, size_t size)
{
	sqlite3_str_append(r->out, r->next, (int)size);
	r->next += size;
}

static void replace(struct reader *r, size_t size, const char *text)
{
	sqlite3_str_appendall(r->out, text);
	r->next += size;
}

/* Copy up to and with the next `end`, or all the rest. */
static void copy_through(struct reader *r, const char *end)
{
	const char *found = strstr(r->next, end);
	copy(r, found == NULL ? strlen(r->next) : (size_t)(found - r->next) + strlen(end));
}

static void read_escape(struct reader *r)
{
	char letter = r->next[1];
	size_t digits = letter == 'u' ? 4 : letter == 'U' ? 8 : 0;
	if (digits > 0 && strspn(r->next + 2, "0123456789abcdefABCDEF") >= digits) {
		sqlite3_str_appendf(r->out, "\\x{%.*s}", (int)digits, r->next + 2);
		r->next += 2 + digits;
		return;
	}
	for (size_t i = 0; i < sizeof escapes / sizeof *escapes; i++) {
		const char *text = r->is_in_set ? escapes[i].inside : escapes[i].outside;
		if (escapes[i].letter == letter && text != NULL && !(r->is_ascii && escapes[i].is_of_unicode)) {
			replace(r, 2, text);
			return;
		}
	}
	if (letter == 'Q') { /* Perl's quotation */
		copy_through(r, "\\E");
	} else {
		copy(r, letter == '\0' ? 1 : 2);
	}
}

/* A group that begins with "(?". A flag counts for all the rest of the pattern here. */
static void read_group(struct reader *r)
{
	size_t count = strspn(r->next + 2, "aimsux");
	if (r->next[2] == '#') {
		copy_through(r, ")");
		return;
	}
	copy(r, 2);
	for (; count > 0; count--) {
		r->is_ascii |= *r->next == 'a';
		r->is_verbose |= *r->next == 'x';
		if (*r->next == 'u') { /* the default, for which PCRE2 has no flag */
			r->next++;
		} else {
			copy(r, 1);
		}
	}
}

static void read_in_set(struct reader *r)
{
	size_t name = strncmp(r->next, "[:", 2) == 0 ? 2 + strspn(r->next + 2, "^abcdefghijklmnopqrstuvwxyz") : 0;
	r->is_in_set = *r->next != ']';
	copy(r, name > 0 && strncmp(r->next + name, ":]", 2) == 0 ? name + 2 : 1); /* such as [:alpha:], of Perl */
}

char *translate_pattern(const char *pattern)
{
	struct reader r = { .next = pattern, .out = sqlite3_str_new(NULL) };
	while (*r.next != '\0') {
		if (*r.next == '\\') {
			read_escape(&r);
		} else if (r.is_in_set) {
			read_in_set(&r);
		} else if (*r.next == '[') {
			size_t size = 1 + (r.next[1] == '^');
			r.is_in_set = true;
			copy(&r, size + (r.next[size] == ']')); /* the first character of a set does not end it */
		} else if (strncmp(r.next, "(?", 2) == 0) {
			read_group(&r);
		} else if (*r.next == '#' && r.is_verbose) {
			copy_through(&r, "\n");
		} else if (strncmp(r.next, "{,}", 3) == 0) {
			replace(&r, 3, "*");
		} else {
			copy(&r, 1);
		}
	}
	bool is_whole = sqlite3_str_errcode(r.out) == SQLITE_OK;
	char *text = sqlite3_str_finish(r.out);
	return is_whole && text == NULL ? sqlite3_mprintf("%s", "") : text;
}
