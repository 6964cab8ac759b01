/* The member that this process runs: libdqlite's records of it, and its data directory. */
#include "engine.h"
#include "member.h"

#include <stdlib.h>

static struct raft *raft;
static struct raft_io *io;
static char *folder;
static _Thread_local bool is_stopping; /* of the event loop */

void set_context(struct raft *r, struct raft_io *its_io)
{
	raft = r;
	io = its_io;
	free(folder);
	folder = strdup(((struct uv *)io->impl)->dir);
}

struct raft *member_raft(void)
{
	return raft;
}

struct registry *member_registry(void)
{
	return &((struct dqlite_node *)((char *)raft - offsetof(struct dqlite_node, raft)))->registry;
}

struct raft_io *member_io(void)
{
	return io;
}

const char *member_folder(void)
{
	return folder;
}

const struct raft_configuration *listed_members(void)
{
	return &member_raft()->configuration;
}

bool has_no_peers(void)
{
	return listed_members()->n == 1;
}

void note_stopping(void)
{
	is_stopping = true;
}

bool is_member_stopping(void)
{
	return is_stopping;
}
