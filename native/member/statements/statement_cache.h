/* The compiled statements of a connection: see statements.c. */
#ifndef DQLITE_MEMBER_STATEMENT_CACHE_H
#define DQLITE_MEMBER_STATEMENT_CACHE_H

enum { MAX_CACHED_STATEMENTS = 512 }; /* SQLAlchemy's own cache has 500 */

struct statement_cache {
	struct statement *first;
	int count, size;                         /* of those that are kept; bytes */
	int extra_count, extra_size;             /* by which the cache has grown */
	unsigned evicted[MAX_CACHED_STATEMENTS]; /* checksums of the last texts that had to make room: a ring */
	unsigned evictions;
};

#endif
