/* Writes the JSON that SQL functions return. */
#include "member.h"

/* Bytes of the character in UTF-8 at `c`; 0 if there is none. */
static int character_size(const unsigned char *c)
{
	static const unsigned least[] = { 0, 0, 0x80, 0x800, 0x10000 };
	if (c[0] < 0x80) {
		return 1;
	}
	int size = c[0] < 0xc0 || c[0] >= 0xf8 ? 0 : c[0] < 0xe0 ? 2 : c[0] < 0xf0 ? 3 : 4;
	unsigned value = c[0] & (0x7fU >> size);
	for (int i = 1; i < size; i++) {
		if ((c[i] & 0xc0) != 0x80) {
			return 0;
		}
		value = value << 6 | (c[i] & 0x3f);
	}
	bool is_surrogate = value >= 0xd800 && value < 0xe000;
	return value < least[size] || value > 0x10ffff || is_surrogate ? 0 : size;
}

/* Clients may send names and statements that are not UTF-8. */
void append_json(sqlite3_str *out, const char *text)
{
	sqlite3_str_appendchar(out, 1, '"');
	for (const unsigned char *c = (const unsigned char *)text; *c != '\0';) {
		int size = character_size(c);
		if (size == 0 || *c == '"' || *c == '\\' || *c < ' ') {
			sqlite3_str_appendf(out, "\\u%04x", *c);
			size = 1;
		} else {
			sqlite3_str_append(out, (const char *)c, size);
		}
		c += size;
	}
	sqlite3_str_appendchar(out, 1, '"');
}

void return_array(sqlite3_context *context, sqlite3_str *out)
{
	sqlite3_str_appendchar(out, 1, ']');
	char *text = sqlite3_str_finish(out);
	if (text != NULL && text[1] == ',') {
		text[1] = ' ';
	}
	sqlite3_result_text(context, text, -1, sqlite3_free);
}
