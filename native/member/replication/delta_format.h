/* The encoding of an entry as a delta (protocol.md, 7.4). It knows nothing of Raft, so that a test can run it alone. */
#ifndef DQLITE_MEMBER_DELTA_FORMAT_H
#define DQLITE_MEMBER_DELTA_FORMAT_H

#include "store/store.h"

enum { MAX_DELTA_ENTRY = 1 << 20 }; /* bytes; a larger entry is sent whole */
enum { BLOCKS = 64, BLOCK = PAGE / BLOCKS };

/* Where the log has the old version of a page. */
struct page_reference {
	uint32_t distance; /* in the entry so many before the new one; 0 stands for a page of zeros */
	uint32_t offset;   /* bytes into that entry */
};

/* How a page differs from its old version. In a delta, the changed blocks follow this. */
struct page_change {
	struct page_reference old;
	uint64_t blocks; /* a bit for each one that has changed */
};

/* Return the PAGE bytes at `offset` in an entry of the log; NULL if they are not in memory. */
typedef const char *page_finder(uint64_t index, uint32_t offset);

/* An entry to encode. Its pages follow each other. */
struct delta_source {
	const char *bytes;
	uint32_t size;
	uint32_t head; /* bytes before the first page */
	uint32_t pages;
	const struct page_change *changes; /* one for each page; against a page of zeros, the encoder finds the blocks itself */
};

/* Write the delta to `out`, which has room for the entry. Return its size, or 0 if it does not fit. */
size_t encode_delta(const struct delta_source *entry, char *out);
/* Return the size of the entry that a delta stands for; 0 if its header is invalid. */
size_t decoded_size(const char *delta, size_t size);
/* Write the entry `index` to `out`, which has decoded_size() bytes. Return whether it is complete and has the right checksum. */
bool decode_delta(const char *delta, size_t size, uint64_t index, page_finder *find_page, char *out);

#endif
