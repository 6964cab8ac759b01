/* Lets a member end at any moment while it takes entries back from its log.
 *
 * libdqlite writes the shorter segment, and then removes the old ones, the oldest first. If the process ends between two of
 * them, the log has a gap, which nobody could tell from a lost file. So they are removed from the newest to the oldest. The
 * shorter segment may still be left beside its longer twin: see `repair_log` in dqlite_node/data/log/repair.py.
 *
 * This can go when libdqlite removes the newest segment first: tests/node/data/log/test_segments.py passes without it.
 */
#include "engine.h"
#include "replication/replication.h"

#include <stdio.h>
#include <stdlib.h>

enum { NAME = 33, DASH = 16 }; /* of a closed segment: FIRST-LAST, with 16 digits each */

/* The segments that libdqlite takes for removed, the newest first. It syncs the folder next, in the same thread. */
static _Thread_local struct removal {
	struct removal *older;
	char name[NAME + 1];
} *newest;

int __wrap_UvFsRemoveFile(const char *folder, const char *name, char *reason)
{
	if (strlen(name) != NAME || name[DASH] != '-' || strspn(name, "0123456789-") != NAME) {
		return UvFsRemoveFile(folder, name, reason);
	}
	struct removal *removal = malloc(sizeof *removal);
	if (removal == NULL) {
		return end_on_error(RAFT_NOMEM, "out of memory");
	}
	memcpy(removal->name, name, sizeof removal->name);
	removal->older = newest;
	newest = removal;
	return 0;
}

/* This runs in threads of the pool, and libdqlite ignores its errors. */
int __wrap_UvFsSyncDir(const char *folder, char *reason)
{
	int rc = newest == NULL ? UvFsSyncDir(folder, reason) : 0;
	while (newest != NULL) {
		struct removal *removal = newest;
		newest = removal->older;
		if (rc == 0) {
			rc = UvFsRemoveFile(folder, removal->name, reason);
		}
		if (rc == 0) { /* after each, so that a power cut leaves no gap either */
			rc = UvFsSyncDir(folder, reason);
		}
		free(removal);
	}
	return end_on_error(rc, reason);
}
