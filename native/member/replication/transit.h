/* For the files of this folder: the large messages that are on their way to a follower (transit.c). */
#ifndef DQLITE_MEMBER_TRANSIT_H
#define DQLITE_MEMBER_TRANSIT_H

#include "replication.h"

struct follower;

struct transit {
	unsigned long long last; /* entry of the last large message that it was sent */
	size_t size;             /* bytes of the largest one since it last had them all */
	long long broken_at;     /* ms, when its main link last failed while it lacked one */
};

/* A follower is sent a message of `size` bytes, which ends with the entry `last`. */
void note_transit(struct follower *follower, unsigned long long last, size_t size);
/* A message on its main link has failed. */
void note_broken_link(struct follower *follower);
/* Whether a large message may still be on its way to a follower; whether it has left some heartbeats unanswered. */
bool is_receiving(const struct follower *follower);
bool is_silent(const struct raft *r, const struct follower *follower);
/* Whether an entry is too large to be the first thing that a follower gets after a silence. */
bool must_answer_first(const struct raft *r, const struct follower *follower, unsigned long long index);

#endif
