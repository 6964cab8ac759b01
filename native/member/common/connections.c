/* The list of clients' connections, their sockets, and the errors of their statements. */
#define _GNU_SOURCE /* POLLRDHUP */
#include "engine.h"
#include "member.h"

#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>

static const char KEY[] = "dqlite member";

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct connection *all;
static __thread uv_stream_t *last_read; /* in the event loop: the stream whose request is handled */

void lock_connections(void)
{
	pthread_mutex_lock(&lock);
}

void unlock_connections(void)
{
	pthread_mutex_unlock(&lock);
}

int list_connection(struct connection *c, void (*destroy)(void *connection))
{
	pthread_mutex_lock(&lock);
	c->next = all;
	all = c;
	pthread_mutex_unlock(&lock);
	return sqlite3_set_clientdata(c->db, KEY, c, destroy);
}

void take_off_list(struct connection *connection)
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

struct connection *connection_of(sqlite3 *db)
{
	return sqlite3_get_clientdata(db, KEY);
}

int work_for(sqlite3 *db, struct connection *c)
{
	return sqlite3_set_clientdata(db, KEY, c, NULL);
}

void each_connection(bool (*visit)(struct connection *c, void *arg), void *arg)
{
	pthread_mutex_lock(&lock);
	for (struct connection *c = all; c != NULL && !visit(c, arg); c = c->next) {
	}
	pthread_mutex_unlock(&lock);
}

/* A statement takes the list's lock while it has SQLite's mutex, so the other order could deadlock. */
void each_client(bool (*visit)(struct connection *c, void *arg), void *arg)
{
	bool is_done = false;
	pthread_mutex_lock(&lock);
	for (struct connection *c = all; c != NULL && !is_done; c = c->next) {
		if (c->leader != NULL) { /* only the event loop closes these */
			pthread_mutex_unlock(&lock);
			is_done = visit(c, arg);
			pthread_mutex_lock(&lock);
		}
	}
	pthread_mutex_unlock(&lock);
}

void note_stream(uv_stream_t *stream)
{
	last_read = stream;
}

uv_stream_t *client_stream(void)
{
	return last_read;
}

int client_socket(void)
{
	int socket = -1;
	uv_fileno((uv_handle_t *)last_read, &socket);
	return socket;
}

bool is_gone(struct connection *c)
{
	struct pollfd state = { .fd = c->socket, .events = POLLRDHUP };
	return poll(&state, 1, 0) > 0;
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
