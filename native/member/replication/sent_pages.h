/* What the leader remembers of the pages that it has sent to one follower. */
#ifndef DQLITE_MEMBER_SENT_PAGES_H
#define DQLITE_MEMBER_SENT_PAGES_H

#include "delta_format.h"

struct raft_entry;

struct page_place {
	uint64_t index;  /* of the entry */
	uint32_t offset; /* bytes into it */
	uint32_t key;    /* a hash of the database and the page's number; a collision only makes a delta larger */
};

/* Return NULL without memory. Release it with free(). */
struct sent_pages *new_sent_pages(void);
/* Call it for each entry, in the order of the log and without a gap; and then note_sent_page() for each of its pages. */
void note_sent_entry(struct sent_pages *sent, const struct raft_entry *entry);
/* Return how a page differs from its last version within `window` bytes of the log. Without one, it refers to a page of zeros. */
struct page_change note_sent_page(struct sent_pages *sent, struct page_place place, const char *page, size_t window);

#endif
