/* SQL functions that were written in Python.
 *
 * They run in processes of their own, which dqlite_node/binding/function_server.py starts. So a function that computes for
 * long, or that crashes, holds up neither Raft nor other clients, and ends with its statement. A process does one thing at a
 * time: a call, or all of an aggregate.
 *
 * The statement itself runs in a thread of libuv's pool. measure_pace() finds that, since its connection does not have these
 * functions.
 */
#define _GNU_SOURCE /* POLLRDHUP */
#include "functions.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

enum { SCALAR, AGGREGATE, WINDOW, COLLATION };                 /* kinds of functions */
enum { CALL, STEP, INVERSE, VALUE, FINAL, COMPARE };           /* requests; STEP and INVERSE have no answer */
enum { MOST_IDLE = 16 /* processes */, LOOK_MS = 10 /* between two looks at whether the statement has to end */ };

struct function {
	struct function *next;
	char *name;
	int parameters, kind, flags;
	unsigned number; /* for the other process */
};

/* How the function server has to read them: native byte order, no gaps. */
struct __attribute__((packed)) request {
	unsigned function, type;
	long long size; /* of the values that follow */
};

/* `type` is that of SQLite, or 0 for the text of an error. `content`: the number, or how many bytes follow. */
struct __attribute__((packed)) value {
	char type;
	union {
		sqlite3_int64 integer;
		double real;
	} content;
};

struct worker {
	struct worker *next;
	int socket;
};

static struct function *functions; /* never changes once the node has started */
static int server = -1;            /* takes sockets, each for a new process */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct worker *idle;
static int idle_count;

void member_call_at(int socket)
{
	server = socket;
}

/* --- processes ------------------------------------------------------------------------------------ */

/* The function server ends a process when this closes its socket. */
static void end_worker(struct worker *w)
{
	if (w != NULL) {
		close(w->socket);
		free(w);
	}
}

static void give_back(struct worker *w)
{
	pthread_mutex_lock(&lock);
	bool is_kept = idle_count < MOST_IDLE;
	if (is_kept) {
		w->next = idle;
		idle = w;
		idle_count++;
	}
	pthread_mutex_unlock(&lock);
	if (!is_kept) {
		end_worker(w);
	}
}

static struct worker *take_idle(void)
{
	pthread_mutex_lock(&lock);
	struct worker *w = idle;
	if (w != NULL) {
		idle = w->next;
		idle_count--;
	}
	pthread_mutex_unlock(&lock);
	return w;
}

static struct worker *start_worker(void)
{
	int ends[2];
	struct worker *w = calloc(1, sizeof *w);
	if (w == NULL || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) {
		free(w);
		return NULL;
	}
	w->socket = ends[0];
	union {
		struct cmsghdr header;
		char space[CMSG_SPACE(sizeof(int))];
	} control = { .space = { 0 } };
	control.header = (struct cmsghdr){ .cmsg_len = CMSG_LEN(sizeof(int)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS };
	memcpy(CMSG_DATA(&control.header), &ends[1], sizeof(int));
	struct iovec byte = { .iov_base = "", .iov_len = 1 };
	struct msghdr message = {
		.msg_iov = &byte, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control
	};
	bool is_sent = sendmsg(server, &message, MSG_NOSIGNAL) == 1;
	close(ends[1]);
	if (!is_sent) {
		end_worker(w);
		return NULL;
	}
	return w;
}

/* Return a process that waits for requests, or a new one; NULL if that is impossible. */
static struct worker *take_worker(void)
{
	struct worker *w;
	while ((w = take_idle()) != NULL) {
		struct pollfd state = { .fd = w->socket, .events = POLLIN | POLLRDHUP };
		if (poll(&state, 1, 0) == 0) {
			return w;
		}
		end_worker(w); /* it has ended by itself */
	}
	return start_worker();
}

/* --- messages ------------------------------------------------------------------------------------- */

/* After a failed transfer: wait until the socket is ready. False if the statement has to end, or the process has ended. */
static bool may_go_on(struct connection *c, struct worker *w, short event)
{
	struct pollfd state = { .fd = w->socket, .events = event };
	if (errno != EAGAIN && errno != EINTR) {
		return false;
	}
	while (poll(&state, 1, LOOK_MS) <= 0) {
		if (check_progress(c)) {
			return false;
		}
	}
	return true;
}

static bool send_all(struct connection *c, struct worker *w, const char *bytes, size_t size)
{
	while (size > 0) {
		ssize_t sent = send(w->socket, bytes, size, MSG_DONTWAIT | MSG_NOSIGNAL);
		if (sent >= 0) {
			bytes += sent;
			size -= (size_t)sent;
		} else if (!may_go_on(c, w, POLLOUT)) {
			return false;
		}
	}
	return true;
}

static bool receive_all(struct connection *c, struct worker *w, char *bytes, size_t size)
{
	while (size > 0) {
		ssize_t came = recv(w->socket, bytes, size, MSG_DONTWAIT);
		if (came > 0) {
			bytes += came;
			size -= (size_t)came;
		} else if (came == 0 || !may_go_on(c, w, POLLIN)) {
			return false;
		}
	}
	return true;
}

static void append(sqlite3_str *message, int type, sqlite3_int64 content, const void *bytes)
{
	struct value v = { .type = (char)type, .content.integer = content };
	sqlite3_str_append(message, (const char *)&v, sizeof v);
	if (bytes != NULL) {
		sqlite3_str_append(message, bytes, (int)content);
	}
}

static void append_value(sqlite3_str *message, sqlite3_value *value)
{
	struct value v = { .type = (char)sqlite3_value_type(value) };
	const void *bytes = NULL;
	if (v.type == SQLITE_FLOAT) {
		v.content.real = sqlite3_value_double(value);
	} else if (v.type == SQLITE_INTEGER) {
		v.content.integer = sqlite3_value_int64(value);
	} else if (v.type != SQLITE_NULL) {
		bytes = v.type == SQLITE_TEXT ? (const void *)sqlite3_value_text(value) : sqlite3_value_blob(value);
		v.content.integer = sqlite3_value_bytes(value);
	}
	append(message, v.type, v.content.integer, bytes);
}

/* Send a request with the values in `message`, and free that. */
static bool request(struct connection *c, struct worker *w, const struct function *f, unsigned type, sqlite3_str *message)
{
	struct request r = { f->number, type, sqlite3_str_length(message) };
	bool is_whole = sqlite3_str_errcode(message) == SQLITE_OK;
	char *values = sqlite3_str_finish(message);
	bool is_sent = is_whole && send_all(c, w, (char *)&r, sizeof r) && send_all(c, w, values, (size_t)r.size);
	sqlite3_free(values);
	return is_sent;
}

/* Receive an answer. The caller frees `*bytes` by sqlite3_free(). */
static bool receive(struct connection *c, struct worker *w, struct value *v, char **bytes)
{
	*bytes = NULL;
	if (!receive_all(c, w, (char *)v, sizeof *v)) {
		return false;
	}
	if (v->type == SQLITE_INTEGER || v->type == SQLITE_FLOAT || v->type == SQLITE_NULL) {
		return true;
	}
	*bytes = sqlite3_malloc64((sqlite3_uint64)v->content.integer + 1);
	return *bytes != NULL && receive_all(c, w, *bytes, (size_t)v->content.integer);
}

/* --- functions ------------------------------------------------------------------------------------ */

/* The statement has to end: check_progress() has told why, or the process is gone. */
static void fail(sqlite3_context *context, const struct function *f)
{
	char *text = sqlite3_mprintf("the process of the function %s() has ended", f->name);
	sqlite3_result_error(context, text == NULL ? "out of memory" : text, -1);
	sqlite3_free(text);
}

/* Receive the function's result and return it to SQLite. */
static bool receive_result(sqlite3_context *context, struct connection *c, struct worker *w)
{
	struct value v;
	char *bytes;
	if (!receive(c, w, &v, &bytes)) {
		sqlite3_free(bytes);
		return false;
	}
	sqlite3_uint64 size = (sqlite3_uint64)v.content.integer;
	switch (v.type) {
	case SQLITE_INTEGER:
		sqlite3_result_int64(context, v.content.integer);
		break;
	case SQLITE_FLOAT:
		sqlite3_result_double(context, v.content.real);
		break;
	case SQLITE_TEXT:
		sqlite3_result_text64(context, bytes, size, sqlite3_free, SQLITE_UTF8);
		break;
	case SQLITE_BLOB:
		sqlite3_result_blob64(context, bytes, size, sqlite3_free);
		break;
	case SQLITE_NULL:
		sqlite3_result_null(context);
		break;
	default:
		sqlite3_result_error(context, bytes, (int)size);
		sqlite3_free(bytes);
	}
	return true;
}

static sqlite3_str *message_of(int count, sqlite3_value **values)
{
	sqlite3_str *message = sqlite3_str_new(NULL);
	for (int i = 0; i < count; i++) {
		append_value(message, values[i]);
	}
	return message;
}

/* A read of this member's copy has no thread in which it could wait. */
static bool may_call(struct connection *c, const struct function *f)
{
	c->program->calls++;
	if (c->leader == NULL) {
		refuse(c, MEMBER_FOR_LEADER, "%s() is for the leader, not for a read of this member's copy", f->name);
	}
	return c->leader != NULL;
}

static void call(sqlite3_context *context, int count, sqlite3_value **values)
{
	const struct function *f = sqlite3_user_data(context);
	struct connection *c = connection_of(sqlite3_context_db_handle(context));
	struct worker *w = may_call(c, f) ? take_worker() : NULL;
	if (w != NULL && request(c, w, f, CALL, message_of(count, values)) && receive_result(context, c, w)) {
		give_back(w);
	} else {
		end_worker(w);
		fail(context, f);
	}
}

/* An aggregate keeps its process, which has its state, until final(). */
static void pass_on(sqlite3_context *context, unsigned type, int count, sqlite3_value **values)
{
	const struct function *f = sqlite3_user_data(context);
	struct connection *c = connection_of(sqlite3_context_db_handle(context));
	struct worker **w = sqlite3_aggregate_context(context, sizeof *w);
	if (w != NULL && *w == NULL && may_call(c, f)) {
		*w = take_worker();
	}
	if (w == NULL || *w == NULL || !request(c, *w, f, type, message_of(count, values))) {
		fail(context, f);
	}
}

static void step(sqlite3_context *context, int count, sqlite3_value **values)
{
	pass_on(context, STEP, count, values);
}

static void inverse(sqlite3_context *context, int count, sqlite3_value **values)
{
	pass_on(context, INVERSE, count, values);
}

static void value(sqlite3_context *context)
{
	const struct function *f = sqlite3_user_data(context);
	struct connection *c = connection_of(sqlite3_context_db_handle(context));
	struct worker **w = sqlite3_aggregate_context(context, 0);
	if (w == NULL || *w == NULL) {
		return; /* no rows: NULL */
	}
	if (!request(c, *w, f, VALUE, message_of(0, NULL)) || !receive_result(context, c, *w)) {
		fail(context, f);
	}
}

static void final(sqlite3_context *context)
{
	const struct function *f = sqlite3_user_data(context);
	struct connection *c = connection_of(sqlite3_context_db_handle(context));
	struct worker **w = sqlite3_aggregate_context(context, 0);
	if (w == NULL || *w == NULL) {
		return; /* no rows: NULL */
	}
	/* If the statement is given up, nobody wants the result, and this may be the thread of the event loop. */
	if (c == NULL || !c->run->is_stepping || c->code != 0) {
		end_worker(*w);
	} else if (request(c, *w, f, FINAL, message_of(0, NULL)) && receive_result(context, c, *w)) {
		give_back(*w);
	} else {
		end_worker(*w);
		fail(context, f);
	}
	*w = NULL;
}

struct order {
	struct connection *connection;
	const struct function *function;
};

static int compare(void *order, int size, const void *text, int other_size, const void *other)
{
	struct order *o = order;
	struct connection *c = o->connection;
	struct worker *w = may_call(c, o->function) ? take_worker() : NULL;
	struct value v = { .type = SQLITE_NULL };
	char *bytes = NULL;
	sqlite3_str *message = sqlite3_str_new(NULL);
	append(message, SQLITE_TEXT, size, text);
	append(message, SQLITE_TEXT, other_size, other);
	if (w == NULL) {
		sqlite3_free(sqlite3_str_finish(message));
	} else if (request(c, w, o->function, COMPARE, message) && receive(c, w, &v, &bytes)) {
		give_back(w);
	} else {
		v.type = SQLITE_NULL;
		end_worker(w);
	}
	if (v.type != SQLITE_INTEGER) { /* SQLite takes no error from here, and would go on with a wrong order */
		bool has_text = v.type == 0;
		refuse(c, SQLITE_ABORT, "the collation %s has failed: %.*s", o->function->name,
		       has_text ? (int)v.content.integer : 0, has_text ? bytes : "");
		note_wrong_order();
		sqlite3_interrupt(c->db);
	}
	sqlite3_free(bytes);
	return v.type != SQLITE_INTEGER || v.content.integer == 0 ? 0 : v.content.integer < 0 ? -1 : 1;
}

/* --- registration --------------------------------------------------------------------------------- */

/* Whether SQLite has a function without arguments, an aggregate or a collation that this one would replace. Statements with
 * these may run in the thread of the event loop, so no other process can stand in for them. `parameters`: -2 for a collation.
 */
static bool is_sqlites(const char *name, int parameters)
{
	static const char sql[] = "SELECT 1 FROM pragma_function_list WHERE name = lower(?1) AND (type <> 's' OR narg = 0)"
				  " AND ?2 <> -2 AND (?2 IN (narg, -1) OR narg < 0)"
				  " UNION SELECT 1 FROM pragma_collation_list WHERE name = upper(?1) AND ?2 = -2";
	sqlite3 *db = NULL;
	sqlite3_stmt *query = NULL;
	bool is_found = sqlite3_open(":memory:", &db) != SQLITE_OK ||
			sqlite3_prepare_v2(db, sql, -1, &query, NULL) != SQLITE_OK ||
			sqlite3_bind_text(query, 1, name, -1, SQLITE_STATIC) != SQLITE_OK ||
			sqlite3_bind_int(query, 2, parameters) != SQLITE_OK || sqlite3_step(query) != SQLITE_DONE;
	sqlite3_finalize(query);
	sqlite3_close(db);
	return is_found;
}

int member_add_function(const char *name, int parameters, int kind, int is_deterministic)
{
	struct function *f = calloc(1, sizeof *f);
	if (f == NULL || is_sqlites(name, kind == COLLATION ? -2 : parameters) ||
	    (f->name = sqlite3_mprintf("%s", name)) == NULL) {
		free(f);
		return -1;
	}
	f->parameters = parameters;
	f->kind = kind;
	f->flags = SQLITE_UTF8 | (is_deterministic ? SQLITE_DETERMINISTIC : 0);
	f->number = functions == NULL ? 0 : functions->number + 1;
	f->next = functions;
	functions = f;
	return 0;
}

bool is_added_function(const char *name)
{
	const struct function *f = functions;
	while (f != NULL && (f->kind == COLLATION || sqlite3_stricmp(f->name, name) != 0)) {
		f = f->next;
	}
	return f != NULL;
}

static int add_collation(struct connection *c, sqlite3 *db, struct function *f)
{
	struct order *o = malloc(sizeof *o);
	if (o == NULL) {
		return SQLITE_NOMEM;
	}
	*o = (struct order){ c, f };
	int rc = sqlite3_create_collation_v2(db, f->name, SQLITE_UTF8, o, compare, free);
	if (rc != SQLITE_OK) {
		free(o);
	}
	return rc;
}

int add_calls(struct connection *c, sqlite3 *db)
{
	int rc = SQLITE_OK;
	for (struct function *f = functions; rc == SQLITE_OK && f != NULL; f = f->next) {
		if (f->kind == COLLATION) {
			rc = add_collation(c, db, f);
		} else if (f->kind == SCALAR) {
			rc = sqlite3_create_function(db, f->name, f->parameters, f->flags, f, call, NULL, NULL);
		} else {
			bool is_window = f->kind == WINDOW;
			rc = sqlite3_create_window_function(db, f->name, f->parameters, f->flags, f, step, final,
							    is_window ? value : NULL, is_window ? inverse : NULL, NULL);
		}
	}
	return rc;
}
