/* Takes over the databases of a snapshot, which only leaders of other programs send. The base is made anew from it afterwards. */
#include "commits.h"

#include <stdlib.h>

/* Later than all that the old base has, and not later than the snapshot. */
static uint64_t next_index(void)
{
	return raft_last_applied(member_raft()) + 1;
}

IN_PLACE_OF_VFS int VfsRestore(sqlite3 *db, const struct vfsSnapshot *snapshot)
{
	struct store *s = view_of(db)->store;
	int rc = snapshot->page_count == 0 || snapshot->page_size != PAGE ? SQLITE_CORRUPT : begin_draft(s, NULL);
	rc = rc != SQLITE_OK ? rc : resize(s, NULL, 0);
	for (uint32_t i = 0, changed; rc == SQLITE_OK && i < snapshot->page_count; i++) {
		rc = write_page(s, NULL, i + 1, snapshot->pages[i], &changed);
	}
	if (rc != SQLITE_OK) {
		end_draft(s, NULL);
		return rc;
	}
	confirm_version(s, NULL, next_index());
	drop_past(s);
	note_new_schema();
	note_restored(s->name);
	return SQLITE_OK;
}

int remove_obsolete(struct store *s)
{
	int rc = begin_draft(s, NULL);
	rc = rc != SQLITE_OK ? rc : write_tombstone(s, NULL);
	if (rc == SQLITE_OK) {
		confirm_version(s, NULL, next_index());
	}
	return rc == SQLITE_OK ? 0 : RAFT_NOMEM;
}

/* For the request DUMP. */
IN_PLACE_OF_VFS int VfsAcquireSnapshot(sqlite3 *db, struct vfsSnapshot *snapshot)
{
	struct view v = { .store = view_of(db)->store };
	begin_view(&v);
	size_t count = size_of_view(&v);
	void **pages = malloc(count * (sizeof *pages + PAGE));
	int rc = pages == NULL ? SQLITE_NOMEM : SQLITE_OK;
	for (size_t i = 0; rc == SQLITE_OK && i < count; i++) {
		pages[i] = (char *)(pages + count) + i * PAGE;
		rc = read_page(&v, (uint32_t)i + 1, 0, PAGE, pages[i], MAY_WAIT);
	}
	end_view(&v);
	*snapshot = (struct vfsSnapshot){ pages, count, PAGE };
	if (rc != SQLITE_OK) {
		free(pages);
	}
	return rc;
}

IN_PLACE_OF_VFS int VfsReleaseSnapshot(sqlite3 *db, struct vfsSnapshot *snapshot)
{
	(void)db;
	free(snapshot->pages);
	return SQLITE_OK;
}
