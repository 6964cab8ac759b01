/* The file `member.promise`: the longest promise, in ms, that this member may have given its leader (promise.c).
 *
 * Without the file, that is the default election timeout. A thread of the pool writes it, and a longer promise is given only when
 * the disk has it. So a write that fails or is interrupted breaks no promise.
 */
#include "engine.h"
#include "inside.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum {
	DEFAULT_MS = 225,
	SIZE = 5,        /* bytes: always four digits and a newline, so that a write replaces all of them */
	RETRY_MS = 10000 /* after a write that has failed */
};

static unsigned recorded = DEFAULT_MS;
static unsigned being_written; /* 0: nothing */
static long long retry_at;

static const char *path_of_file(char *path)
{
	snprintf(path, PATH_MAX, "%s/member.promise", member_folder());
	return path;
}

unsigned read_promise_file(void)
{
	char path[PATH_MAX], text[SIZE + 1] = "", *end;
	int file = open(path_of_file(path), O_RDONLY | O_CLOEXEC);
	ssize_t size = file >= 0 ? read(file, text, SIZE) : errno == ENOENT ? 0 : -1;
	if (file >= 0) {
		close(file);
	}
	unsigned long ms = strtoul(text, &end, 10);
	bool is_intact = size == SIZE && *end == '\n' && ms >= DEFAULT_MS && ms <= MAX_PROMISE_MS;
	recorded = size == 0 ? DEFAULT_MS : is_intact ? (unsigned)ms : MAX_PROMISE_MS; /* empty: its first write has not ended */
	being_written = 0;
	return recorded;
}

unsigned recorded_promise_ms(void)
{
	return recorded;
}

/* Write `text`, unless it is NULL, and flush. */
static bool store(const char *path, int flags, const char *text)
{
	int file = open(path, flags | O_CLOEXEC, 0600);
	if (file < 0) {
		return false;
	}
	bool is_stored = (text == NULL || write(file, text, SIZE) == SIZE) && fsync(file) == 0;
	close(file);
	return is_stored;
}

static int write_file(struct raft_io_async_work *work)
{
	(void)work;
	char path[PATH_MAX], text[16];
	if (being_written == DEFAULT_MS) {
		return unlink(path_of_file(path)) == 0 || errno == ENOENT ? 0 : RAFT_IOERR;
	}
	snprintf(text, sizeof text, "%04u\n", being_written);
	return store(path_of_file(path), O_WRONLY | O_CREAT, text) && store(member_folder(), O_RDONLY, NULL) ? 0 : RAFT_IOERR;
}

static void end_write(struct raft_io_async_work *work, int status)
{
	(void)work;
	if (status == 0) {
		recorded = being_written;
	} else {
		retry_at = now_ms() + RETRY_MS;
	}
	being_written = 0;
}

void record_promise(unsigned ms)
{
	static struct raft_io_async_work work = { .work = write_file };
	ms = ms > DEFAULT_MS ? ms : DEFAULT_MS;
	if (ms == recorded || being_written != 0 || now_ms() < retry_at || is_member_stopping()) {
		return;
	}
	recorded = ms < recorded ? ms : recorded;
	being_written = ms;
	int rc = UvAsyncWork(member_io(), &work, end_write);
	if (rc != 0) {
		end_write(&work, rc);
	}
}
