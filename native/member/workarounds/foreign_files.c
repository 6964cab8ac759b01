/* Hides the user's files in a data directory from libdqlite.
 *
 * libdqlite deletes every file whose name begins with "tmp-", takes "2025-01" for a segment of its log, and aborts over a long
 * name. This file can go when tests/node/data/directory/test_subfolder.py passes without it.
 */
#include "engine.h"

#include <string.h>
#include <uv.h>

enum { INDEX_DIGITS = 16, MAX_DIGITS = 20 };

/* Return what follows `prefix` and a number of `min` to `max` digits; NULL if `text` does not begin with those. */
static const char *after(const char *text, const char *prefix, size_t min, size_t max)
{
	if (text == NULL || strncmp(text, prefix, strlen(prefix)) != 0) {
		return NULL;
	}
	text += strlen(prefix);
	size_t digits = strspn(text, "0123456789");
	return digits >= min && digits <= max ? text + digits : NULL;
}

static bool equals(const char *text, const char *other)
{
	return text != NULL && strcmp(text, other) == 0;
}

/* libdqlite finds a snapshot by its .meta file. One without that may be the user's: see dqlite_node/data/directory/foreign_files.py. */
static bool is_of_log(const char *name)
{
	const char *final = strncmp(name, "tmp-", strlen("tmp-")) == 0 ? name + strlen("tmp-") : name;
	const char *closed = after(after(final, "", INDEX_DIGITS, INDEX_DIGITS), "-", INDEX_DIGITS, INDEX_DIGITS);
	const char *snapshot = after(after(after(final, "snapshot-", 1, MAX_DIGITS), "-", 1, MAX_DIGITS), "-", 1, MAX_DIGITS);
	return equals(after(name, "open-", 1, MAX_DIGITS), "") || equals(closed, "") || equals(snapshot, ".meta") ||
	       (final != name && equals(snapshot, ""));
}

/* libdqlite has counted the entries, so none can be left out. It ignores ".". */
int __wrap_uv_fs_scandir_next(uv_fs_t *request, uv_dirent_t *entry)
{
	int rc = uv_fs_scandir_next(request, entry);
	if (rc == 0 && !is_of_log(entry->name)) {
		entry->name = ".";
	}
	return rc;
}
