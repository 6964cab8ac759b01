/* Decrypts what libdqlite reads from a tunnel, and encrypts what it writes. No other file may read or write a peer's socket.
 *
 * TLS works on memory here, and libuv does the input and output. A tunnel holds about one PIECE for each direction, however large
 * a message is, and however slowly the peer reads.
 */
#include "engine.h"
#include "tunnels.h"

#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/param.h>

/* A uv_write() of libdqlite, whose bytes stay valid until `done` is called. */
struct plain_write {
	struct plain_write *next;
	uv_write_t *request;
	uv_write_cb done;
	size_t left;    /* bytes to encrypt */
	uv_buf_t *part; /* where they begin */
	uv_buf_t parts[];
};

struct sealed_piece {
	uv_write_t request;
	struct plain_write *writes; /* that end with it */
	int error;                  /* for them, whatever libuv reports */
	size_t room;
	char bytes[];
};

static atomic_llong sealed_bytes;

long long memory_of_tunnels(void)
{
	return atomic_load_explicit(&sealed_bytes, memory_order_relaxed);
}

/* NULL also if the stream is being closed. libuv then refuses to read and write. */
static struct tunnel *lock_stream(uv_stream_t *stream)
{
	int socket = -1;
	return uv_fileno((uv_handle_t *)stream, &socket) == 0 ? lock_tunnel(socket) : NULL;
}

/* Before each callback to libdqlite, too. */
static void unlock(struct tunnel *t)
{
	pthread_mutex_unlock(&t->lock);
}

/* --- TLS ------------------------------------------------------------------------------------------ */

/* Return the size of the result. After an error that is 0, and the tunnel is cut. */
static size_t convert(struct tunnel *t, int step, const char *from, size_t size, char *to, size_t room)
{
	if (t->is_cut) {
		return 0;
	}
	if (t->peer->convert == NULL) { /* the secret has the line "open"; such a tunnel is cut and retired like any other */
		memcpy(to, from, size);
		return size;
	}
	int count = t->peer->convert(t->peer, step, from, (int)size, to, (int)room);
	if (count >= 0 && (size_t)count < room) { /* a result that fills the room may be incomplete */
		return (size_t)count;
	}
	t->peer->has_failed = step == MEMBER_UNSEAL;
	cut_tunnel(t);
	return 0;
}

static void unseal(struct tunnel *t, const char *received, size_t size)
{
	if (t->taken > 0) { /* with peek(), the buffer may never become empty */
		t->size -= t->taken;
		memmove(t->plain, t->plain + t->taken, t->size);
		t->taken = 0;
	}
	size_t room = size + RECORD + 1; /* most of the first record may have come earlier */
	char *larger = realloc(t->plain, t->size + room);
	if (larger == NULL) {
		cut_tunnel(t);
		return;
	}
	t->plain = larger;
	t->size += convert(t, MEMBER_UNSEAL, received, size, larger + t->size, room);
}

/* --- reading -------------------------------------------------------------------------------------- */

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *room);

static void offer_room(uv_handle_t *stream, size_t suggested, uv_buf_t *room)
{
	static char received[PIECE];
	(void)stream, (void)suggested;
	*room = uv_buf_init(received, sizeof received);
}

/* The socket is read only when libdqlite has taken everything, so a peer cannot fill the memory. */
static bool needs_socket(const struct tunnel *t)
{
	return t->taken == t->size && !t->is_cut && !t->peer->has_ended;
}

/* Return what libdqlite's read gets: a number of bytes in `room`, or an error. 0 if it has to wait for the socket. */
static ssize_t take_plain(struct tunnel *t, uv_stream_t *stream, uv_buf_t *room)
{
	if (needs_socket(t)) {
		int rc = uv_read_start(stream, offer_room, on_read);
		return rc == UV_EALREADY ? 0 : rc;
	}
	if (t->is_cut || t->taken == t->size) {
		return UV_EOF;
	}
	t->offer((uv_handle_t *)stream, PIECE, room); /* it only finds memory */
	size_t count = MIN(room->len, t->size - t->taken);
	if (room->base == NULL || count == 0) {
		return UV_ENOBUFS;
	}
	memcpy(room->base, t->plain + t->taken, count);
	t->taken += count;
	if (t->taken == t->size) {
		free(t->plain);
		t->plain = NULL;
		t->taken = t->size = 0;
	}
	return (ssize_t)count;
}

/* Give libdqlite decrypted bytes as long as it reads: epoll does not see them. Each callback may close the stream. */
static void deliver(uv_stream_t *stream)
{
	ssize_t count = 1;
	for (struct tunnel *t; count > 0 && (t = lock_stream(stream)) != NULL;) {
		uv_buf_t room = { 0 };
		uv_read_cb read = t->read;
		count = read != NULL ? take_plain(t, stream, &room) : 0;
		t->is_delivering = count > 0;
		unlock(t);
		if (count != 0) {
			read(stream, count, &room);
		}
	}
}

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *room)
{
	struct tunnel *t = lock_stream(stream);
	if (count > 0) {
		unseal(t, room->base, (size_t)count);
	} else if (count < 0) {
		cut_tunnel(t);
	}
	unlock(t);
	deliver(stream);
}

static void on_empty_write(uv_write_t *request, int status)
{
	(void)status;
	deliver(request->handle);
	free(request);
}

/* libdqlite expects no callback from within uv_read_start(). An empty write gives a later one, and needs no handle of its own. */
static int deliver_later(uv_stream_t *stream)
{
	uv_write_t *request = malloc(sizeof *request);
	int rc = request == NULL ? UV_ENOMEM : uv_write(request, stream, &(uv_buf_t){ .base = "" }, 1, on_empty_write);
	if (rc != 0) {
		free(request);
	}
	return rc;
}

int __wrap_uv_read_start(uv_stream_t *stream, uv_alloc_cb offer, uv_read_cb read)
{
	struct tunnel *t = lock_stream(stream);
	if (t == NULL) {
		return uv_read_start(stream, offer, read);
	}
	int rc = 0;
	if (!t->is_delivering) {
		rc = needs_socket(t) ? uv_read_start(stream, offer_room, on_read) : deliver_later(stream);
	}
	if (rc == 0) {
		t->offer = offer;
		t->read = read;
	}
	unlock(t);
	return rc;
}

int stop_reading(uv_stream_t *stream)
{
	struct tunnel *t = lock_stream(stream);
	if (t != NULL) {
		t->read = NULL;
		unlock(t);
	}
	return uv_read_stop(stream);
}

/* Copy up to `size` of the next bytes, and return how many. */
static size_t peek(struct tunnel *t, void *next, size_t size)
{
	if (t->size - t->taken < size && t->read == NULL && !t->peer->has_ended) {
		char received[RECORD];
		ssize_t count = recv(t->socket, received, sizeof received, MSG_DONTWAIT);
		if (count > 0) {
			unseal(t, received, (size_t)count);
		}
	}
	size = MIN(size, t->size - t->taken);
	if (size > 0) {
		memcpy(next, t->plain + t->taken, size);
	}
	return size;
}

bool peek_at_peer(int socket, void *next, size_t size)
{
	struct tunnel *t = lock_tunnel(socket);
	if (t == NULL) {
		return recv(socket, next, size, MSG_PEEK | MSG_DONTWAIT) == (ssize_t)size;
	}
	bool has_come = peek(t, next, size) == size;
	unlock(t);
	return has_come;
}

/* --- writing -------------------------------------------------------------------------------------- */

static void on_written(uv_write_t *request, int status);

/* Take the next `size` bytes of the writes. Small parts are copied together, so that they share a record. */
static const char *gather(struct plain_write *w, size_t size)
{
	static char joined[PIECE];
	for (size_t filled = 0; filled < size;) {
		while (w->left == 0) {
			w = w->next;
		}
		while (w->part->len == 0) {
			w->part++;
		}
		const char *from = w->part->base;
		size_t count = MIN(w->part->len, size - filled);
		w->part->base += count;
		w->part->len -= count;
		w->left -= count;
		if (count == size) {
			return from;
		}
		memcpy(joined + filled, from, count);
		filled += count;
	}
	return joined;
}

/* Let the writes that are wholly encrypted end with `piece`; after an error, all. */
static void end_writes_with(struct tunnel *t, struct sealed_piece *piece, int error)
{
	struct plain_write **end = &piece->writes;
	while (*end != NULL) {
		end = &(*end)->next;
	}
	while (t->first != NULL && (error != 0 || t->first->left == 0)) {
		t->unsealed -= t->first->left;
		*end = t->first;
		end = &t->first->next;
		t->first = *end;
		piece->error = error;
	}
	*end = NULL;
}

/* Encrypt the next piece, and give it to libuv. */
static int send_piece(struct tunnel *t, uv_stream_t *stream)
{
	size_t size = MIN(t->unsealed, PIECE);
	size_t room = size + size / 4 + 512; /* a peer may ask for records of 512 bytes, and for new keys */
	struct sealed_piece *piece = malloc(sizeof *piece + room);
	if (piece == NULL) {
		return UV_ENOMEM;
	}
	*piece = (struct sealed_piece){ .room = room };
	uv_buf_t sealed = { .base = piece->bytes };
	sealed.len = size == 0 ? 0 : convert(t, MEMBER_SEAL, gather(t->first, size), size, piece->bytes, room);
	t->unsealed -= size;
	int rc = uv_write(&piece->request, stream, &sealed, 1, on_written);
	if (rc != 0) {
		cut_tunnel(t);
		free(piece);
		return rc;
	}
	sealed_bytes += (long long)room;
	t->newest = piece;
	/* A cut tunnel has to fail in the callback: only that makes Raft connect again. */
	end_writes_with(t, piece, t->is_cut ? UV_EPIPE : 0);
	return 0;
}

static void on_written(uv_write_t *request, int status)
{
	struct sealed_piece *piece = (struct sealed_piece *)request;
	struct tunnel *t = lock_stream(request->handle);
	if (t != NULL) {
		if (t->newest == piece) {
			t->newest = NULL;
			if (status == 0 && t->first != NULL) {
				status = send_piece(t, request->handle);
			} else if (t->is_retired) { /* the system has all bytes, and still sends them after a close */
				status = UV_EPIPE;
			}
			end_writes_with(t, piece, status);
		}
		unlock(t);
	}
	for (struct plain_write *w = piece->writes, *next; w != NULL; w = next) {
		next = w->next;
		w->done(w->request, status != 0 ? status : piece->error);
		free(w);
	}
	sealed_bytes -= (long long)piece->room;
	free(piece);
}

static int add_write(struct tunnel *t, uv_write_t *request, const uv_buf_t parts[], unsigned count, uv_write_cb done)
{
	struct plain_write *w = malloc(sizeof *w + count * sizeof *parts);
	if (w == NULL) {
		return UV_ENOMEM;
	}
	*w = (struct plain_write){ .request = request, .done = done, .part = w->parts };
	for (unsigned i = 0; i < count; i++) {
		w->parts[i] = parts[i];
		w->left += parts[i].len;
	}
	*(t->first == NULL ? &t->first : &t->last->next) = w;
	t->last = w;
	t->unsealed += w->left;
	if (t->newest != NULL && (t->first != w || uv_stream_get_write_queue_size(request->handle) > 0)) {
		return 0; /* on_written() goes on */
	}
	int rc = send_piece(t, request->handle);
	if (rc != 0) { /* it was the only one */
		t->first = NULL;
		t->unsealed = 0;
		free(w);
	}
	return rc;
}

int __wrap_uv_write(uv_write_t *request, uv_stream_t *stream, const uv_buf_t parts[], unsigned count, uv_write_cb done)
{
	struct tunnel *t = lock_stream(stream);
	if (t == NULL) {
		return uv_write(request, stream, parts, count, done);
	}
	request->handle = stream;
	int rc = add_write(t, request, parts, count, done);
	unlock(t);
	return rc;
}

size_t unsent_bytes(uv_stream_t *stream)
{
	int socket = -1, in_system = 0;
	uv_fileno((uv_handle_t *)stream, &socket);
	ioctl(socket, TIOCOUTQ, &in_system);
	size_t bytes = (size_t)in_system + uv_stream_get_write_queue_size(stream);
	struct tunnel *t = lock_stream(stream);
	if (t != NULL) {
		bytes += t->unsealed;
		unlock(t);
	}
	return bytes;
}

/* --- the end -------------------------------------------------------------------------------------- */

static void send_at_once(struct tunnel *t, int step, const void *message, size_t size)
{
	char sealed[2 * MAX_LAST_RESPONSE];
	send(t->socket, sealed, convert(t, step, message, size, sealed, sizeof sealed), MSG_NOSIGNAL | MSG_DONTWAIT);
}

void send_last_response(int socket, const void *message, size_t size)
{
	struct tunnel *t = lock_tunnel(socket);
	if (t == NULL) {
		send(socket, message, size, MSG_NOSIGNAL | MSG_DONTWAIT);
		return;
	}
	send_at_once(t, MEMBER_SEAL, message, size);
	unlock(t);
}

void end_tunnel(int socket)
{
	struct tunnel *t = lock_tunnel(socket);
	if (t != NULL) {
		if (t->offer == NULL) { /* Raft never reads from the connections that it has made */
			peek(t, t->peer->response, sizeof t->peer->response - 1);
		}
		if (t->newest != NULL) {
			end_writes_with(t, t->newest, UV_ECANCELED); /* libuv calls back before the stream is closed */
		} else {
			send_at_once(t, MEMBER_CLOSE, "", 0);
		}
		/* From here on the socket counts as plain, so a crashing statement must not be able to write to it. */
		cut_tunnel(t);
		unlock(t);
	}
	release_tunnel(socket);
}
