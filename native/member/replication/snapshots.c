/* Takes over the databases of a snapshot, which only leaders of other programs send. The base is made anew from it afterwards. */
#include "commits.h"

/* Later than all that the old base has, and not later than the snapshot. */
static uint64_t next_index(void)
{
	return raft_last_applied(member_raft()) + 1;
}

IN_PLACE_OF_VFS int VfsRestore(sqlite3 *db, const struct vfsSnapshot *snapshot)
{
	struct store *s = view_of(db)->store;
	int rc = snapshot->page_count == 0 || snapshot->page_size != PAGE ? SQLITE_CORRUPT : begin_draft(s, NULL);
	rc = rc != SQLITE_OK ? rc : resize_draft(s, NULL, 0);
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
