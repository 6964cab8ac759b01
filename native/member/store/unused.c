/* The functions of libdqlite's vfs.c that have nothing to do here. */
#include "engine.h"
#include "store.h"

/* libdqlite asks after each statement for what it has to replicate. But replication/group_commit.c has taken that. */
IN_PLACE_OF_VFS int VfsPoll(sqlite3 *db, struct vfsTransaction *transaction)
{
	(void)db;
	*transaction = (struct vfsTransaction){ 0 };
	return SQLITE_OK;
}

/* So it never calls the next three. */
IN_PLACE_OF_VFS int VfsAbort(sqlite3 *db)
{
	(void)db;
	return SQLITE_OK;
}

IN_PLACE_OF_VFS uint64_t VfsDatabaseSize(sqlite3 *db, unsigned pages)
{
	(void)db, (void)pages;
	return 0;
}

IN_PLACE_OF_VFS uint64_t VfsDatabaseSizeLimit(sqlite3 *db)
{
	(void)db;
	return UINT64_MAX;
}

/* replication/entries.c applies the entries, and replication/base.c takes no snapshots. */
IN_PLACE_OF_VFS int VfsApply(sqlite3 *db, const struct vfsTransaction *transaction)
{
	(void)db, (void)transaction;
	return SQLITE_MISUSE;
}

IN_PLACE_OF_VFS int VfsCheckpoint(sqlite3 *db)
{
	(void)db;
	return SQLITE_OK;
}

/* databases.c frees libdqlite's records of removed databases. */
IN_PLACE_OF_VFS void VfsDeleteHook(sqlite3_vfs *vfs, void (*hook)(void *, const char *), void *argument)
{
	(void)vfs, (void)hook, (void)argument;
}

/* server/dump.c answers the one request that would need these. */
IN_PLACE_OF_VFS int VfsAcquireSnapshot(sqlite3 *db, struct vfsSnapshot *snapshot)
{
	(void)db, (void)snapshot;
	return SQLITE_MISUSE;
}

IN_PLACE_OF_VFS int VfsReleaseSnapshot(sqlite3 *db, struct vfsSnapshot *snapshot)
{
	(void)db, (void)snapshot;
	return SQLITE_MISUSE;
}
