/* Sets up the connections that libdqlite opens to a member's databases. */
#include "engine.h"
#include "common/member.h"
#include "store/store.h"

#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <uv.h>

static const char KEY[] = "dqlite member";
/* Steps of SQLite's machine between two calls of check_progress(): some 10 us. */
enum { STEPS = 1000, READER_STEPS = 50 };

/* Bytes, for READ requests: of a value, a row or a statement; and of a pattern for LIKE. */
enum { MOST_TEXT = 64 << 10, MOST_PATTERN = 64 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct connection *all;

/* In the thread of the event loop: the stream whose request is handled, and the client for which a database is
 * opened right now.
 */
static __thread uv_stream_t *last_read;
static __thread uv_stream_t *client;
static __thread struct leader *leader;

struct connection *connection_of(sqlite3 *db)
{
	return sqlite3_get_clientdata(db, KEY);
}

void each_connection(bool (*visit)(struct connection *c, void *arg), void *arg)
{
	pthread_mutex_lock(&lock);
	for (struct connection *c = all; c != NULL && !visit(c, arg); c = c->next) {
	}
	pthread_mutex_unlock(&lock);
}

void show_statement(struct connection *c, bool is_running)
{
	pthread_mutex_lock(&lock);
	/* With `!`, SQLite counts characters, which have up to 4 bytes. */
	sqlite3_snprintf(MOST_SHOWN, c->shown, "%!.*s", MOST_SHOWN / 4 - 1, is_running ? statement_text(c, c->handle) : "");
	pthread_mutex_unlock(&lock);
}

void refuse(struct connection *c, int code, const char *format, ...)
{
	if (c->code == 0) {
		va_list arguments;
		va_start(arguments, format);
		int size = vsnprintf(c->text, sizeof c->text, format, arguments);
		va_end(arguments);
		if (size >= (int)sizeof c->text) { /* cut it between two characters */
			size = sizeof c->text - 1;
			while (size > 0 && (c->text[--size] & 0xc0) == 0x80) {
			}
			c->text[size] = '\0';
		}
		c->code = code;
	}
}

static void take_off_list(struct connection *connection)
{
	pthread_mutex_lock(&lock);
	for (struct connection **place = &all; *place != NULL; place = &(*place)->next) {
		if (*place == connection) {
			*place = (*place)->next;
			break;
		}
	}
	pthread_mutex_unlock(&lock);
}

static void forget(void *connection)
{
	free_statements(connection);
	take_off_list(connection);
	free(connection);
}

/* Protect the member and the other clients from what this client sends. */
static int watch(sqlite3 *db, const char *vfs)
{
	struct connection *c = calloc(1, sizeof *c);
	if (c == NULL) {
		return SQLITE_NOMEM;
	}
	c->db = db;
	c->vfs = vfs;
	sqlite3_randomness(sizeof c->session, &c->session);
	c->session &= INT64_MAX;
	c->leader = leader;
	c->patience = asked_patience();
	c->socket = -1;
	if (client != NULL) {
		uv_fileno((uv_handle_t *)client, &c->socket);
	}
	pthread_mutex_lock(&lock);
	c->next = all;
	all = c;
	pthread_mutex_unlock(&lock);
	int rc = sqlite3_set_clientdata(db, KEY, c, forget); /* also frees it if it fails */
	if (rc == SQLITE_OK && vfs != NULL) {
		watch_pages(c);
	}
	if (rc == SQLITE_OK) {
		rc = add_functions(c);
	}
	if (rc == SQLITE_OK) {
		rc = sqlite3_db_config(db, SQLITE_DBCONFIG_DEFENSIVE, 1, NULL);
	}
	if (rc == SQLITE_OK) {
		sqlite3_set_authorizer(db, authorize, c);
		sqlite3_progress_handler(db, STEPS, check_progress, c);
		sqlite3_commit_hook(db, note_commit, c);
	}
	return rc;
}

/* Debian's SQLite overwrites the pages that DELETE and DROP TABLE leave empty. Then the whole table would be replicated.
 *
 * The PRAGMAs read the schema. If that fails, no statement can write, and the next one tries again.
 */
int set_up(struct connection *c)
{
	static const char settings[] = "PRAGMA synchronous = OFF; PRAGMA secure_delete = FAST";
	if (c->has_settings) {
		return SQLITE_OK;
	}
	c->is_set_up = true;
	begin_first_read(c);
	int rc = sqlite3_exec(c->db, settings, NULL, NULL, NULL);
	end_first_read();
	c->is_set_up = false;
	c->has_settings = rc == SQLITE_OK;
	return rc == SQLITE_BUSY ? rc : SQLITE_OK;
}

int __wrap_uv_read_stop(uv_stream_t *stream)
{
	last_read = stream;
	note_heard(stream);
	return uv_read_stop(stream);
}

/* libdqlite calls this when a client opens a database. */
int __wrap_leader__init(struct leader *l, struct db *db, struct raft *raft)
{
	client = last_read;
	leader = l;
	int rc = leader__init(l, db, raft);
	client = NULL;
	leader = NULL;
	return rc;
}

int __wrap_sqlite3_open_v2(const char *name, sqlite3 **db, int flags, const char *vfs)
{
	int rc = sqlite3_open_v2(name, db, flags, vfs);
	if (rc != SQLITE_OK || !is_members(vfs)) {
		return rc;
	}
	sqlite3_wal_autocheckpoint(*db, 0); /* only what the PRAGMA tells */
	rc = sqlite3_db_config(*db, SQLITE_DBCONFIG_ENABLE_FKEY, 1, NULL);
	if (rc == SQLITE_OK && client != NULL) {
		rc = watch(*db, vfs);
	}
	return rc;
}

int open_measuring(const char *name, sqlite3 **db, const char *vfs)
{
	int rc = sqlite3_open_v2(name, db, SQLITE_OPEN_READWRITE, vfs);
	return rc != SQLITE_OK ? rc : sqlite3_db_config(*db, SQLITE_DBCONFIG_ENABLE_FKEY, 1, NULL);
}

int client_socket(void)
{
	int socket = -1;
	uv_fileno((uv_handle_t *)last_read, &socket);
	return socket;
}

int open_long_reader(const char *name, sqlite3 **db, const char *vfs, int socket)
{
	int rc = sqlite3_open_v2(name, db, SQLITE_OPEN_READONLY | SQLITE_OPEN_EXRESCODE, vfs);
	if (rc == SQLITE_OK) {
		rc = watch(*db, vfs);
	}
	if (rc == SQLITE_OK) {
		connection_of(*db)->socket = socket;
	}
	return rc;
}

/* Statements of this connection run in the thread of the event loop. So single steps of SQLite's machine have to be short,
 * which a function of a long text or a virtual table need not be. What is refused here runs at the leader.
 */
int open_reader(const char *name, sqlite3 **db, const char *vfs)
{
	static const char *tables[] = { "fts5", "fts5vocab", "json_each", "json_tree", "rtree", NULL };
	int rc = sqlite3_open_v2(name, db, SQLITE_OPEN_READONLY | SQLITE_OPEN_EXRESCODE, vfs);
	if (rc == SQLITE_OK) {
		rc = watch(*db, vfs);
	}
	if (rc == SQLITE_OK) {
		sqlite3_limit(*db, SQLITE_LIMIT_LENGTH, MOST_TEXT);
		sqlite3_limit(*db, SQLITE_LIMIT_SQL_LENGTH, MOST_TEXT);
		sqlite3_limit(*db, SQLITE_LIMIT_LIKE_PATTERN_LENGTH, MOST_PATTERN);
		sqlite3_progress_handler(*db, READER_STEPS, check_progress, connection_of(*db));
		rc = sqlite3_drop_modules(*db, tables);
	}
	return rc;
}

int __wrap_sqlite3_close_v2(sqlite3 *db)
{
	struct connection *c = connection_of(db);
	if (c != NULL) {
		if (c->view != NULL) {
			lose_view(c->view); /* a rollback by SQLite would read all pages that it has changed */
		}
		end_locks(c);
		finalize_statements(c);
		if (c->view != NULL) {
			unwatch_pages(c);
		}
		take_off_list(c); /* SQLite may keep the connection for a while, but libdqlite frees its record */
	}
	if (c == NULL || c->leader == NULL) {
		return sqlite3_close_v2(db);
	}
	begin_freeing(); /* its transaction and its temporary tables may have any size */
	int rc = sqlite3_close_v2(db);
	end_freeing();
	return rc;
}

const char *__wrap_sqlite3_errmsg(sqlite3 *db)
{
	struct connection *c = connection_of(db);
	if (c != NULL && c->code == 0 && sqlite3_extended_errcode(db) == MEMBER_TOO_MANY_FILES) {
		return NO_DESCRIPTOR_FOR("a temporary file");
	}
	return c != NULL && c->code != 0 ? c->text : sqlite3_errmsg(db);
}

int __wrap_sqlite3_extended_errcode(sqlite3 *db)
{
	struct connection *c = connection_of(db);
	return c != NULL && c->code != 0 ? c->code : sqlite3_extended_errcode(db);
}
