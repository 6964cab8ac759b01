/* Connects the layers with each other and with libdqlite when a member starts, and frees what they have when it stops. */
#include "engine.h"
#include "server.h"

/* The only way in which a layer reaches one above it. The base calls the store before a node exists, so this runs at load time. */
__attribute__((constructor)) static void set_callbacks(void)
{
	store_callbacks = (struct store_callbacks){
		.open_store = open_store,
		.allows_pages = allows_pages,
		.allows_write = allows_write,
		.interrupts_read = interrupts_read,
		.leaves_loop = leaves_loop,
		.running_connection = metered_connection,
	};
	replication_callbacks = (struct replication_callbacks){
		.end_statement = end_statement,
		.stop_measuring = stop_measuring,
		.forget_copy = forget_copy,
		.make_receipt = make_receipt,
	};
	parking_callbacks = (struct parking_callbacks){
		.needs_replay = needs_replay,
		.before_statement = prepare_to_run,
		.note_compile_error = note_compile_error,
		.after_part = add_cost,
		.before_commit = note_overtaking,
		.ask_for_lock = schedule_parking,
	};
	statement_callbacks = (struct statement_callbacks){
		.step = step_and_record,
		.authorize_program = authorize_program,
		.is_added_function = is_added_function,
		.add_schema_functions = add_schema_functions,
	};
}

int __wrap_raft_init(struct raft *r, struct raft_io *io, struct raft_fsm *fsm, raft_id id, const char *address)
{
	set_context(r, io);
	note_restores(fsm); /* first: it is for a leader's snapshots only, and would remove what a start adds from the log */
	use_base(io, fsm);
	return raft_init(r, io, fsm, id, address);
}

/* libdqlite calls this when the member has stopped, and has freed its own records. */
IN_PLACE_OF_VFS void VfsClose(sqlite3_vfs *vfs)
{
	(void)vfs;
	forget_about();
	forget_measuring();
	forget_copies();
	forget_databases();
}

int member_recover(struct dqlite_node *n, unsigned long long id, const char *address)
{
	struct dqlite_node_info_ext member = { .size = sizeof member, .id = id, .address = (uint64_t)(uintptr_t)address };
	return dqlite_node_recover_ext(n, &member, 1);
}
