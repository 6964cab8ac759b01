/* Compiles only if engine_vfs.h agrees with libdqlite's vfs.c. It is not linked in. */
#include <src/vfs.c>

#include "../member/engine_vfs.h"

#define SAME(ours, our_field, theirs, their_field) \
	_Static_assert(offsetof(struct ours, our_field) == offsetof(struct theirs, their_field) && \
			       sizeof((struct ours *)0)->our_field == sizeof((struct theirs *)0)->their_field, \
		       "struct " #ours " differs")

SAME(vfs_files, databases, vfs, databases);
SAME(vfs_files, count, vfs, n_databases);
SAME(vfs_database, name, vfsDatabase, name);
