/* What tunnels.c and tunnels_io.c share. The other files use member.h. */
#ifndef DQLITE_MEMBER_TUNNELS_H
#define DQLITE_MEMBER_TUNNELS_H

#include "member.h"

#include <pthread.h>
#include <uv.h>

enum {
	RECORD = 16384,    /* the most plain bytes in one TLS record */
	PIECE = 4 * RECORD /* bytes that are converted at once */
};

struct tunnel {
	struct member_peer *peer;
	int socket;           /* -1 when it has ended */
	long long offered_at; /* ms; 0 when it is claimed */
	atomic_bool is_cut, is_retired;

	/* The threads of statements look for an INTERRUPT, and report a crash. */
	pthread_mutex_t lock; /* for TLS, and for the next three lines */
	char *plain;          /* what libdqlite has yet to read, from `taken` to `size` */
	size_t taken, size;
	uv_read_cb read; /* libdqlite's; NULL while it does not read */

	/* Only for the event loop. */
	uv_alloc_cb offer; /* libdqlite's */
	bool is_delivering;
	struct plain_write *first, *last; /* those that are not wholly encrypted yet */
	size_t unsealed;                  /* their bytes that are not */
	struct sealed_piece *newest;      /* of those that libuv has; there is one as long as there is a `first` */
};

/* The tunnel of a socket, with its lock held; NULL without a gate. The event loop may use it until it closes the socket. */
struct tunnel *lock_tunnel(int socket);
/* Let nothing pass any more. libdqlite finds the connection ended when it reads or writes. */
void cut_tunnel(struct tunnel *t);
/* Leave the tunnel of a socket, if there is one, to the gate to free. */
void release_tunnel(int socket);

#endif
