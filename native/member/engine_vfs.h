/* What libdqlite's vfs.c has in no header. The build compares it with that file: ../libdqlite/check_vfs.c. */
#ifndef DQLITE_MEMBER_ENGINE_VFS_H
#define DQLITE_MEMBER_ENGINE_VFS_H

struct vfs_files { /* the beginning of what a member's file system has in pAppData */
	const void *config;
	struct vfs_database {
		char *name;
	} **databases;
	unsigned count;
};

extern unsigned dq_sqlite_pending_byte; /* offset of the page that SQLite never uses */

#endif
