/* Clears the bytes that libdqlite skips when it encodes Raft's messages and the log. They would carry old memory.
 *
 * These are three bytes in the header of each entry, and the padding behind a list of members.
 *
 * This can go when libdqlite clears them itself: tests/member/test_old_memory.py passes without it.
 */
#include "engine.h"

#include <string.h>

/* libdqlite encodes each message, entry and list of members into new memory from this function. */
void *__wrap_raft_malloc(size_t size)
{
	void *memory = raft_malloc(size);
	return memory == NULL ? NULL : memset(memory, 0, size);
}

/* The log's write buffer is reused, and still has earlier entries. */
void __wrap_uvEncodeBatchHeader(const struct raft_entry *entries, unsigned count, void *header)
{
	uvEncodeBatchHeader(entries, count, memset(header, 0, uvSizeofBatchHeader(count)));
}
