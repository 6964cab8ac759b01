/* Loaded before all other libraries, this copies what a process sends, or writes at an offset, into the folder $OUTPUT_COPIES.
 * So it also sees temporary files. Each socket and each file gets a copy of its own.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* Copy the first `written` bytes of `parts` if the descriptor is of this type. Return `written`. */
static ssize_t copy(int descriptor, mode_t type, const struct iovec *parts, ssize_t written)
{
	struct stat about;
	if (written <= 0 || fstat(descriptor, &about) != 0 || (about.st_mode & S_IFMT) != type) {
		return written;
	}
	char path[PATH_MAX];
	snprintf(path, sizeof path, "%s/%s-%d-%lu", getenv("OUTPUT_COPIES"), type == S_IFSOCK ? "socket" : "file", getpid(), about.st_ino);
	int file = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
	for (size_t left = (size_t)written; left > 0; parts++) {
		size_t size = parts->iov_len < left ? parts->iov_len : left;
		if (syscall(SYS_write, file, parts->iov_base, size) != (long)size) {
			abort();
		}
		left -= size;
	}
	close(file);
	return written;
}

ssize_t write(int to, const void *bytes, size_t size)
{
	return copy(to, S_IFSOCK, &(struct iovec){ (void *)bytes, size }, syscall(SYS_write, to, bytes, size));
}

ssize_t writev(int to, const struct iovec *parts, int count)
{
	return copy(to, S_IFSOCK, parts, syscall(SYS_writev, to, parts, count));
}

ssize_t send(int to, const void *bytes, size_t size, int flags)
{
	return copy(to, S_IFSOCK, &(struct iovec){ (void *)bytes, size }, sendto(to, bytes, size, flags, NULL, 0));
}

ssize_t pwrite(int to, const void *bytes, size_t size, off_t offset)
{
	return copy(to, S_IFREG, &(struct iovec){ (void *)bytes, size }, syscall(SYS_pwrite64, to, bytes, size, offset));
}

ssize_t pwrite64(int to, const void *bytes, size_t size, off64_t offset)
{
	return pwrite(to, bytes, size, offset);
}
