/* Fills new segments of the log with zeros, so that a commit takes one flush instead of two.
 *
 * libdqlite only reserves a segment's space. ext4 and XFS then commit their journal after each write, to record that its blocks are in
 * use. The zeros double the bytes of the log, so they are written only after a segment that took many writes.
 *
 * A power cut can then leave any sectors of the last write: see dqlite_node/data/log/torn_write.py.
 *
 * This can go when libdqlite fills segments itself: tests/member/test_zero_fill.py passes without it.
 */
#define _GNU_SOURCE /* O_DIRECT */
#include "engine.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <stdatomic.h>
#include <sys/param.h>
#include <sys/vfs.h>

enum {
	MAX_AVERAGE_WRITE = 256 << 10, /* bytes; on a cloud volume, more zeros take longer than the flush that they save */
	CHUNK = 128 << 10,             /* bytes of zeros behind which a commit may have to wait */
	ALIGNMENT = 4096,              /* for direct I/O */
};

static atomic_size_t writes; /* to the log, since the last segment was created */

int __wrap_UvWriterSubmit(struct UvWriter *writer, struct UvWriterReq *request, const uv_buf_t buffers[], unsigned count, size_t offset,
			  UvWriterReqCb done)
{
	atomic_fetch_add(&writes, 1);
	return UvWriterSubmit(writer, request, buffers, count, offset, done);
}

/* Copy-on-write file systems allocate new blocks for each write anyway. */
static bool overwrites_in_place(int file)
{
	struct statfs found;
	return fstatfs(file, &found) == 0 && (found.f_type == EXT4_SUPER_MAGIC || found.f_type == XFS_SUPER_MAGIC);
}

/* The file reads as zeros either way, so it is usable after a failed write. Return false if the disk has failed to flush. */
static bool fill_with_zeros(const char *folder, const char *name, size_t size)
{
	static _Alignas(ALIGNMENT) char zeros[CHUNK];
	char path[UV__PATH_SZ];

	/* libdqlite's own descriptor would flush after each chunk. */
	int file = UvOsJoin(folder, name, path) == 0 ? open(path, O_WRONLY | O_DIRECT | O_CLOEXEC) : -1;
	if (file < 0) {
		return true;
	}
	for (size_t at = 0; at < size; at += CHUNK) {
		if (pwrite(file, zeros, MIN(size - at, CHUNK), (off_t)at) < 0) {
			break;
		}
	}
	bool is_flushed = fdatasync(file) == 0;
	close(file);
	return is_flushed;
}

/* libdqlite calls this in a thread of the pool, two segments ahead of the one that it writes. */
int __wrap_UvFsAllocateFile(const char *folder, const char *name, size_t size, uv_file *file, bool uses_fallocate, char *reason)
{
	bool had_small_writes = atomic_exchange(&writes, 0) > size / MAX_AVERAGE_WRITE;
	int rc = UvFsAllocateFile(folder, name, size, file, uses_fallocate, reason);
	if (rc == 0 && uses_fallocate && had_small_writes && overwrites_in_place(*file) && !fill_with_zeros(folder, name, size)) {
		/* Its blocks may still have an earlier file's entries. */
		close(*file);
		UvFsRemoveFile(folder, name, reason);
		return UvFsAllocateFile(folder, name, size, file, uses_fallocate, reason);
	}
	return rc;
}
