/* Doubles the buffer in which entries wait for the next write to the log.
 *
 * libdqlite makes it only as large as each append needs, by copying all of it. A follower that has fallen behind gets hundreds of
 * appends at once, and would copy gigabytes for each segment. Meanwhile it answers nobody, and falls behind further.
 *
 * This can go when libdqlite doubles the buffer itself: tests/member/test_segment_buffer.py passes without it.
 */
#include "common/member.h"
#include "engine.h"

#include <string.h>

/* Bytes that libdqlite adds to the buffer: two checksums in a word, a header, and the entries. */
static size_t batch_size(const struct raft_entry entries[], unsigned count)
{
	size_t size = WORD + uvSizeofBatchHeader(count);
	for (unsigned i = 0; i < count; i++) {
		size += bytePad64(entries[i].buf.len);
	}
	return size;
}

int __wrap_uvSegmentBufferAppend(struct uvSegmentBuffer *buffer, const struct raft_entry entries[], unsigned count)
{
	size_t needed = buffer->n + batch_size(entries, count), doubled = 2 * buffer->arena.len;
	char *larger = needed > buffer->arena.len && needed < doubled ? raft_aligned_alloc(buffer->block_size, doubled) : NULL;
	if (larger != NULL) { /* else libdqlite makes room, or fails */
		memcpy(larger, buffer->arena.base, buffer->n);
		raft_aligned_free(buffer->block_size, buffer->arena.base);
		buffer->arena.base = larger;
		buffer->arena.len = doubled;
	}
	return uvSegmentBufferAppend(buffer, entries, count);
}
