/* Reads the fields of requests, and writes FAILURE responses (protocol.md, 1). */
#include "engine.h"
#include "member.h"
#include "wire.h"

bool take_number(struct cursor *cursor, unsigned long long *number)
{
	if (cursor->cap < WORD) {
		return false;
	}
	memcpy(number, cursor->p, WORD);
	cursor->p += WORD;
	cursor->cap -= WORD;
	return true;
}

bool take_text(struct cursor *cursor, const char **text)
{
	size_t length = strnlen(cursor->p, cursor->cap);
	size_t size = (length / WORD + 1) * WORD;
	if (size > cursor->cap) {
		return false;
	}
	*text = cursor->p;
	cursor->p += size;
	cursor->cap -= size;
	return true;
}

int write_failure(struct buffer *out, unsigned long long code, const char *text)
{
	size_t size = (strlen(text) / WORD + 1) * WORD;
	char *body = buffer__advance(out, WORD + size);
	if (body == NULL) { /* a short text fits into any buffer */
		return write_failure(out, SQLITE_NOMEM, sqlite3_errstr(SQLITE_NOMEM));
	}
	memcpy(body, &code, WORD);
	memset(body + WORD, 0, size);
	memcpy(body + WORD, text, strlen(text));
	return FAILURE;
}
