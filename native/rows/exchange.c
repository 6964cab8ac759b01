/* Sends a message to a member and receives the first chunk of the answer in one call, for which the
 * interpreter's lock is released only once.
 */
#include "rows.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>

#ifndef MSG_NOSIGNAL
#define MSG_NOSIGNAL 0
#endif

/* ROOM: bytes of the first chunk. It is on the stack; more would slow down the shortest call.
 * MORE: bytes of each further chunk.
 * LONG: an answer is long from so many bytes on.
 * LAZINESS, PATIENCE: milliseconds to wait for another part, before and after the last one is
 * acknowledged.
 * GLANCE: milliseconds after which Python's signal handlers have their turn. A signal that comes just
 * before the thread begins to wait does not end that. recv() ends so early by itself: see sockets.limit().
 * SILENCE: milliseconds without an answer after which `watch` is called, and between two calls.
 * SMALL: so many bytes always fit into a socket that is idle, or that poll() has found writable.
 */
enum { SMALL = 2048 };
enum { ROOM = 32768, MORE = 131072, LONG = 262144, LAZINESS = 1, PATIENCE = 2, GLANCE = 200, SILENCE = 1000 };

struct talk {
	int socket;
	int gathers;   /* receive again while a result is incomplete */
	int continues; /* earlier chunks of the answer were received */
	int is_long;   /* those had LONG bytes or more */
	const char *message;
	size_t left;   /* bytes of it that are not sent yet */
	size_t filled; /* bytes in the chunk */
	size_t parsed; /* bytes of complete parts in the chunk */
	size_t room;   /* size of the chunk */
	char *chunk;
	PyObject *watch;    /* called during a long silence; its exception ends the talk; or NULL */
	long turn;          /* how often it was called */
	int is_overdue;     /* the time is over, and the socket has had its last chance */
};

/* Returns 1 if the chunk has only complete parts of a result, and another part follows. */
static int expects_more(struct talk *t)
{
	while (t->filled - t->parsed >= 16) {
		const unsigned char *start = (unsigned char *)t->chunk + t->parsed;
		uint64_t head = word_at(start);
		uint64_t size = (head & UINT32_MAX) * 8 + 8;
		if ((head >> 32 & 255) != ROWS || size < 16 || size > t->filled - t->parsed ||
		    word_at(start + size - 8) != PART) {
			return 0;
		}
		t->parsed += (size_t)size;
	}
	return t->parsed == t->filled;
}

/* Returns 1 as soon as there is something to receive, 0 after that time, -1 for an error. */
static int waits(const struct talk *t, int milliseconds)
{
	struct pollfd readable = {t->socket, POLLIN, 0};
	return poll(&readable, 1, milliseconds);
}

/* Acknowledge what has come, so that the member's system sends the next part.
 *
 * Members do not set TCP_NODELAY. Their system keeps a small message back until the one before is
 * acknowledged, and ours would delay that by 40 ms. But an early acknowledgement has a price: the next
 * part or two are sent alone instead of 64 KiB at once. A long result needs none if more of it comes
 * within a millisecond, so wait for that first.
 *
 * Returns 1 if there is something to receive, 0 if not, -1 for an error.
 */
static int acknowledge(const struct talk *t)
{
	int ready = t->is_long ? waits(t, LAZINESS) : 0;
#ifdef TCP_QUICKACK
	if (ready == 0) {
		int yes = 1;
		setsockopt(t->socket, IPPROTO_TCP, TCP_QUICKACK, &yes, sizeof yes);
	}
#endif
	return ready;
}

/* Receive a chunk; returns its size, 0 at the end of the stream, -1 for an error. */
static ssize_t receive(struct talk *t)
{
	for (;;) {
		ssize_t came = recv(t->socket, t->chunk + t->filled, t->room - t->filled, 0);
		if (came < 0) {
			return -1;
		}
		t->filled += (size_t)came;
		if (came == 0 || !t->gathers || t->filled == t->room || !expects_more(t)) {
			return (ssize_t)t->filled;
		}
		/* Another part follows. Add it to this chunk if it comes soon. */
		int ready = acknowledge(t);
		if (ready == 0) {
			ready = waits(t, PATIENCE);
		}
		if (ready <= 0) {
			return ready < 0 ? -1 : (ssize_t)t->filled;
		}
	}
}

/* Send the rest of the message. Returns -1 for an error; with EAGAIN if the member takes nothing for a while. */
static int send_all(struct talk *t)
{
	while (t->left) {
		ssize_t sent = send(t->socket, t->message, t->left, MSG_NOSIGNAL | MSG_DONTWAIT);
		if (sent < 0) {
			struct pollfd writable = {t->socket, POLLOUT, 0};
			int ready = errno == EAGAIN || errno == EWOULDBLOCK ? poll(&writable, 1, GLANCE) : -1;
			if (ready > 0) {
				continue;
			}
			errno = ready == 0 ? EAGAIN : errno;
			return -1;
		}
		t->message += sent;
		t->left -= (size_t)sent;
	}
	return 0;
}

/* The same for a message that may not fit: macOS ignores MSG_DONTWAIT in send(), and would wait there
 * for the whole time limit, without a call of the watch.
 */
static int send_large(struct talk *t)
{
	int on = 1, off = 0;
	ioctl(t->socket, FIONBIO, &on);
	int result = send_all(t);
	int error = errno;
	ioctl(t->socket, FIONBIO, &off);
	errno = error;
	return result;
}

/* Send the message, then receive. Returns what receive() does. After a signal it can be called again,
 * and goes on where it was.
 */
static ssize_t talk(struct talk *t)
{
	if ((t->left > SMALL ? send_large(t) : send_all(t)) < 0) {
		return -1;
	}
	if (t->continues && t->filled == 0 && acknowledge(t) < 0) {
		return -1;
	}
	return receive(t);
}

static long long now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

/* Call the watch if it is due after so many milliseconds of silence. Returns -1 with an exception. */
static int watch(struct talk *t, long long silence)
{
	if (t->watch == NULL || silence < (t->turn + 1) * (long long)SILENCE) {
		return 0;
	}
	PyObject *result = PyObject_CallFunction(t->watch, "l", ++t->turn);
	Py_XDECREF(result);
	return result == NULL ? -1 : 0;
}

/* Run Python's handlers, and wait until the socket is ready again. The socket's time limit for sending is that of the
 * whole talk. Returns -1 with an exception.
 */
static int goes_on(struct talk *t, long long begun)
{
	struct timeval limit = {0, 0};
	socklen_t size = sizeof limit;
	getsockopt(t->socket, SOL_SOCKET, SO_SNDTIMEO, &limit, &size);
	long long most = limit.tv_sec * 1000LL + limit.tv_usec / 1000;
	int is_limited = limit.tv_sec || limit.tv_usec;
	struct pollfd ready = {t->socket, t->left ? POLLOUT : POLLIN, 0};
	for (;;) {
		if (PyErr_CheckSignals() < 0) {
			return -1;
		}
		long long left = is_limited ? most - (now_ms() - begun) : GLANCE;
		if (left <= 0) {
			/* Look once more: the answer may have come while the process was stopped. */
			int has_chance = !t->is_overdue && poll(&ready, 1, 0) > 0;
			t->is_overdue = 1;
			if (has_chance) {
				return 0;
			}
			errno = EAGAIN; /* as recv() tells that the time is over */
			break;
		}
		if (watch(t, now_ms() - begun) < 0) {
			return -1;
		}
		int found;
		Py_BEGIN_ALLOW_THREADS
		found = poll(&ready, 1, left < GLANCE ? (int)left : GLANCE);
		Py_END_ALLOW_THREADS
		if (found > 0) {
			return 0;
		}
		if (found < 0 && errno != EINTR) {
			break;
		}
	}
	PyErr_SetFromErrno(PyExc_OSError);
	return -1;
}

/* Makes the result of a call from the chunk. */
typedef PyObject *finisher(const char *, Py_ssize_t);

static PyObject *converse(struct talk *t, finisher *finish)
{
	long long begun = now_ms();
	t->filled = t->parsed = 0;
	t->turn = t->is_overdue = 0;
	for (;;) {
		ssize_t came;
		Py_BEGIN_ALLOW_THREADS
		came = talk(t);
		Py_END_ALLOW_THREADS
		if (came >= 0) {
			return finish(t->chunk, came);
		}
		if (errno != EINTR && errno != EAGAIN) {
			return PyErr_SetFromErrno(PyExc_OSError);
		}
		if (goes_on(t, begun) < 0) {
			return NULL;
		}
	}
}

/* Send a message and receive the first chunk of the answer. */
static PyObject *begin(struct talk *t, finisher *finish)
{
	char chunk[ROOM];
	t->chunk = chunk;
	t->room = ROOM;
	return converse(t, finish);
}

/* Receive the next chunk of an answer. */
static PyObject *go_on(struct talk *t)
{
	t->gathers = t->continues = 1;
	t->room = MORE;
	t->chunk = malloc(MORE);
	if (t->chunk == NULL) {
		return PyErr_NoMemory();
	}
	PyObject *result = converse(t, PyBytes_FromStringAndSize);
	free(t->chunk);
	return result;
}

/* Take the descriptor, the message and perhaps the watch, which is last, from the arguments. */
static int parse(struct talk *t, PyObject *const *args, Py_ssize_t given, Py_ssize_t wanted)
{
	char *message;
	Py_ssize_t size;
	if (given != wanted && given != wanted + 1) {
		PyErr_Format(PyExc_TypeError, "%zd or %zd arguments are expected", wanted, wanted + 1);
		return -1;
	}
	t->socket = PyObject_AsFileDescriptor(args[0]);
	if (t->socket < 0 || PyBytes_AsStringAndSize(args[1], &message, &size) < 0) {
		return -1;
	}
	t->gathers = t->continues = t->is_long = 0;
	t->message = message;
	t->left = (size_t)size;
	t->watch = given > wanted && args[wanted] != Py_None ? args[wanted] : NULL;
	if (t->watch != NULL && !PyCallable_Check(t->watch)) {
		PyErr_SetString(PyExc_TypeError, "watch must be a function");
		return -1;
	}
	return 0;
}

const char exchange_doc[] = PyDoc_STR(
	"exchange(descriptor, message, before, watch=None, /)\n--\n\n"
	"Send a message on a blocking socket. Returns the first bytes of the answer, or none at the end\n"
	"of the stream. With an empty message, returns the next bytes of an answer of which `before`\n"
	"bytes have come. Calls `watch(n)` after the nth second of silence.");

PyObject *exchange(PyObject *module, PyObject *const *args, Py_ssize_t given)
{
	(void)module;
	struct talk t;
	if (parse(&t, args, given, 3) < 0) {
		return NULL;
	}
	if (t.left) {
		return begin(&t, PyBytes_FromStringAndSize);
	}
	Py_ssize_t before = PyLong_AsSsize_t(args[2]);
	if (before == -1 && PyErr_Occurred()) {
		return NULL;
	}
	t.is_long = before >= LONG;
	return go_on(&t);
}

static PyObject *answer_or_bytes(const char *chunk, Py_ssize_t size)
{
	PyObject *answer = answer_in(chunk, size);
	if (answer != Py_None) {
		return answer;
	}
	Py_DECREF(answer);
	return PyBytes_FromStringAndSize(chunk, size);
}

const char take_doc[] = PyDoc_STR(
	"take(descriptor, /)\n--\n\n"
	"Receive without waiting. Returns what ask() does, or None if nothing has come.");

PyObject *take_chunk(PyObject *module, PyObject *descriptor)
{
	(void)module;
	char chunk[ROOM];
	int socket = PyObject_AsFileDescriptor(descriptor);
	if (socket < 0) {
		return NULL;
	}
	/* This does not wait, so keep the interpreter's lock: releasing it takes longer. */
	ssize_t came = recv(socket, chunk, ROOM, MSG_DONTWAIT);
	if (came >= 0) {
		return answer_or_bytes(chunk, came);
	}
	if (errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR) {
		return Py_NewRef(Py_None);
	}
	return PyErr_SetFromErrno(PyExc_OSError);
}

const char ask_doc[] = PyDoc_STR(
	"ask(descriptor, message, watch=None, /)\n--\n\n"
	"Send a message on a blocking socket. Returns the result of decode_answer() if the answer is\n"
	"complete, else its first bytes, as exchange() does. Raises OSError with EBADMSG, and sends\n"
	"nothing, if an answer waits that nobody has asked for.");

PyObject *ask(PyObject *module, PyObject *const *args, Py_ssize_t given)
{
	(void)module;
	struct talk t;
	if (parse(&t, args, given, 2) < 0) {
		return NULL;
	}
	char first;
	if (recv(t.socket, &first, 1, MSG_PEEK | MSG_DONTWAIT) > 0) {
		errno = EBADMSG;
		return PyErr_SetFromErrno(PyExc_OSError);
	}
	t.gathers = 1;
	return begin(&t, answer_or_bytes);
}
