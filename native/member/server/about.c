/* What a member tells about itself: a database without a name, for READ requests (protocol.md, 2.5).
 *
 * Its SQL functions look at what only the thread of the event loop may touch, so no other connection has them.
 */
#include "engine.h"
#include "server.h"

#include <limits.h>

enum { MAX_LENGTH = 1 << 20, PART = 32 << 10 }; /* bytes, of any value, and of a list of some databases */

static sqlite3 *about, *for_files;

/* dqlite_age(): for how many ms the copies here may lack what the leader has; NULL if that is not known. */
static void age(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	long long found = copy_age(member_raft());
	if (found != LLONG_MAX) {
		sqlite3_result_int64(context, found);
	}
}

/* dqlite_id(): of this member, as the list of members has it. */
static void id(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	sqlite3_result_int64(context, (sqlite3_int64)member_raft()->id);
}

/* A JSON array of what the caller of a function may see. */
struct list {
	const struct identity *caller;
	sqlite3_str *out;
};

static struct list begin_list(sqlite3_context *context)
{
	struct list list = { caller_of(context), sqlite3_str_new(NULL) };
	sqlite3_str_appendchar(list.out, 1, '[');
	return list;
}

static bool append_size(const char *name, long long number, void *list)
{
	struct list *l = list;
	if (may_read(l->caller, name)) {
		sqlite3_str_appendf(l->out, ",[%lld,%lld,", number, database_size(name));
		append_json(l->out, name);
		sqlite3_str_appendchar(l->out, 1, ']');
	}
	return sqlite3_str_length(l->out) > PART;
}

/* dqlite_sizes(number): a JSON array of [number, bytes, name] for some of the databases behind that one; empty at the end. */
static void list_sizes(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct list list = begin_list(context);
	each_database(sqlite3_value_int64(values[0]), append_size, &list);
	return_array(context, list.out);
}

static bool append_statement(struct connection *c, void *list)
{
	struct list *l = list;
	if (c->run->shown[0] != '\0' && may_see(l->caller, c)) {
		sqlite3_str_appendf(l->out, ",[%lld,%lld,", c->session, now_ms() - c->run->begun_at);
		append_json(l->out, c->run->shown);
		sqlite3_str_appendchar(l->out, 1, ']');
	}
	return false;
}

/* dqlite_statements(): what clients run here for more than 0.1 s; a JSON array of [number of the connection, ms since it
 * began, SQL].
 */
static void list_statements(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	struct list list = begin_list(context);
	each_connection(append_statement, &list);
	return_array(context, list.out);
}

struct cancellation {
	const struct identity *caller;
	sqlite3_int64 session;
	bool is_refused;
};

static bool cancel_if(struct connection *c, void *cancellation)
{
	struct cancellation *asked = cancellation;
	if (c->session != asked->session) {
		return false;
	}
	asked->is_refused = !may_see(asked->caller, c);
	if (!asked->is_refused) {
		atomic_store(&c->ends, CANCELLED);
	}
	return true;
}

/* dqlite_cancel(number of a connection): end the statement that it runs. */
static void cancel(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct cancellation asked = { caller_of(context), sqlite3_value_int64(values[0]), false };
	each_connection(cancel_if, &asked);
	if (asked.is_refused) {
		require_rights(connection_of(sqlite3_context_db_handle(context)), RIGHT_OPERATE, "cancelling", "the statement of another");
		sqlite3_result_error_code(context, SQLITE_AUTH);
	} else {
		cancel_waits(asked.session);
	}
}

/* dqlite_disconnect(database): close the sockets of all clients that have it open. */
static void disconnect(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)context, (void)count;
	const char *name = (const char *)sqlite3_value_text(values[0]);
	if (name != NULL) {
		disconnect_clients(name);
	}
}

/* dqlite_size(database): in bytes; NULL if it is empty or unknown, or not the caller's. */
static void size(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	const char *name = (const char *)sqlite3_value_text(values[0]);
	sqlite3_int64 found = name == NULL || !may_read(caller_of(context), name) ? 0 : database_size(name);
	if (found > 0) {
		sqlite3_result_int64(context, found);
	}
}

/* dqlite_turns(database): 1 if its concurrent writers are taking turns; 0 if not, or if it is not the caller's. */
static void turns(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	const char *name = (const char *)sqlite3_value_text(values[0]);
	sqlite3_result_int(context, name != NULL && may_read(caller_of(context), name) && is_turn_taken(name));
}

static const struct {
	const char *name;
	int arguments;
	void (*run)(sqlite3_context *context, int count, sqlite3_value **values);
} functions[] = {
	{ "dqlite_age", 0, age },
	{ "dqlite_archive", 0, archive_age },
	{ "dqlite_cache", 0, describe_cache },
	{ "dqlite_cancel", 1, cancel },
	{ "dqlite_checksum", 1, show_checksum },
	{ "dqlite_checksums", 2, list_checksums },
	{ "dqlite_commits", 0, list_commits },
	{ "dqlite_concurrent", 0, describe_concurrent },
	{ "dqlite_disconnect", 1, disconnect },
	{ "dqlite_files", 0, list_files },
	{ "dqlite_id", 0, id },
	{ "dqlite_messages", 0, describe_messages },
	{ "dqlite_part", 2, read_part },
	{ "dqlite_profile", 0, show_profile },
	{ "dqlite_replication", 0, describe_replication },
	{ "dqlite_scrub", 1, request_scrub },
	{ "dqlite_size", 1, size },
	{ "dqlite_sizes", 1, list_sizes },
	{ "dqlite_statements", 0, list_statements },
	{ "dqlite_terminate", 1, terminate_session },
	{ "dqlite_turns", 1, turns },
	{ "dqlite_usage", 0, tell_usage },
	{ "dqlite_verify", 3, request_checksum },
	{ "dqlite_workload", 0, describe_load },
	{ "dqlite_writers", 0, list_writers },
	{ "dqlite_writers", 1, list_writers },
};

static sqlite3 *open_with(sqlite3 **db, bool has_only_files)
{
	if (*db == NULL) {
		int rc = open_reader(":memory:", db, NULL);
		for (size_t i = 0; rc == SQLITE_OK && i < sizeof functions / sizeof functions[0]; i++) {
			bool reads_files = functions[i].run == list_files || functions[i].run == read_part || functions[i].run == show_checksum;
			if (!has_only_files || reads_files) {
				rc = sqlite3_create_function(*db, functions[i].name, functions[i].arguments,
							     SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL, functions[i].run, NULL, NULL);
			}
		}
		if (rc != SQLITE_OK) {
			sqlite3_close(*db);
			return *db = NULL;
		}
		sqlite3_limit(*db, SQLITE_LIMIT_LENGTH, MAX_LENGTH);
	}
	return *db;
}

sqlite3 *open_about(void)
{
	return open_with(&about, false);
}

sqlite3 *open_for_files(void)
{
	return open_with(&for_files, true);
}

void forget_about(void)
{
	if (about != NULL) {
		__wrap_sqlite3_close_v2(about);
	}
	if (for_files != NULL) {
		__wrap_sqlite3_close_v2(for_files);
	}
	about = for_files = NULL;
}
