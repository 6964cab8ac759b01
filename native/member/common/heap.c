/* Has the C library give freed memory back to the system, without keeping the event loop waiting for that. */
#define _GNU_SOURCE /* pthread_setattr_default_np */
#include "member.h"

#include <malloc.h>
#include <pthread.h>
#include <stdlib.h>

enum {
	MIB = 1 << 20,
	ARENAS = 2,
	MAPPED_ALONE = MIB + MIB / 4, /* bytes, from which an allocation has its own mapping; more than the buffer of a READ */
	KEPT_FREE = 4 * MIB,          /* at the end of each arena */
	FREED_AT_ONCE = 4 * MIB,      /* by the event loop */
	TRIM_INTERVAL = 8 * MIB,      /* bytes of applied entries */
	STACK = 8 * MIB,              /* of a thread, as with glibc */
};

/* By itself, glibc makes eight arenas for each processor, and after the first large value lets each keep 64 MB that no other
 * one can use. Statements run in any of the pool's threads, so in time each arena would keep as much as the largest one took.
 */
void member_tune_heap(void)
{
#ifdef __GLIBC__
	if (getenv("MALLOC_ARENA_MAX") == NULL) {
		mallopt(M_ARENA_MAX, ARENAS);
	}
	mallopt(M_MMAP_THRESHOLD, MAPPED_ALONE);
	mallopt(M_TRIM_THRESHOLD, KEPT_FREE);
	mallopt(M_MXFAST, 0); /* else it merges millions of small free pieces at once, and keeps their arena locked meanwhile */
#else /* musl has no such settings. It gives a thread 128 KiB of stack, and libdqlite's event loop takes the default. */
	pthread_attr_t large;
	pthread_attr_init(&large);
	pthread_attr_setstacksize(&large, STACK);
	pthread_setattr_default_np(&large);
	pthread_attr_destroy(&large);
#endif
}

/* What the event loop leaves to another thread to free. Each piece begins with the address of the next. */
struct piece {
	struct piece *next;
	void (*release)(void *memory);
};

static _Thread_local struct {
	bool is_open;
	long long size;
	struct piece *first;
} left_over;

void free_soon(void *memory, long long size, void (*release)(void *memory))
{
	left_over.size += left_over.is_open ? size : 0;
	if (left_over.size > FREED_AT_ONCE && size >= (long long)sizeof(struct piece)) {
		*(struct piece *)memory = (struct piece){ left_over.first, release };
		left_over.first = memory;
	} else {
		release(memory);
	}
}

static void free_pieces(void *first)
{
	for (struct piece *piece = first, *next; piece != NULL; piece = next) {
		next = piece->next;
		piece->release(piece);
	}
	malloc_trim(0);
}

/* Entries and checkpoints leave free gaps in the heap, which glibc keeps. Larger entries do not fit there, and would come on top. */
void trim_heap_after_entry(size_t size)
{
	static size_t since_trim;
	since_trim += size;
	if (since_trim >= TRIM_INTERVAL) {
		since_trim = 0;
		free_in_pool(NULL, free_pieces);
	}
}

void begin_freeing(void)
{
	left_over.is_open = true;
}

void end_freeing(void)
{
	struct piece *first = left_over.first;
	memset(&left_over, 0, sizeof left_over);
	if (first != NULL) {
		free_in_pool(first, free_pieces);
	}
}
