/* Compares names in any case, keeps lists of them, and hashes them. */
#include "inside.h"

#include <ctype.h>

void add_name(names *list, const char *name)
{
	*list = *list != NULL ? *list : sqlite3_str_new(NULL);
	sqlite3_str_append(*list, name, (int)strlen(name) + 1);
}

bool has_name(names list, const char *name)
{
	const char *all = sqlite3_str_value(list);
	for (int at = 0; at < sqlite3_str_length(list); at += (int)strlen(all + at) + 1) {
		if (sqlite3_stricmp(all + at, name) == 0) {
			return true;
		}
	}
	return false;
}

void free_names(names *list)
{
	sqlite3_free(sqlite3_str_finish(*list));
	*list = NULL;
}

bool begins_with(const char *text, const char *start)
{
	return sqlite3_strnicmp(text, start, (int)strlen(start)) == 0;
}

/* FNV-1a, of letters in lower case. */
uint64_t hash_of(const char *bytes, size_t size)
{
	uint64_t hash = 0xcbf29ce484222325;
	while (size-- > 0) {
		hash = (hash ^ (unsigned)tolower((unsigned char)*bytes++)) * 0x100000001b3;
	}
	return hash;
}

uint64_t hash_of_name(const char *name)
{
	return mix_bits(hash_of(name, strlen(name)));
}
