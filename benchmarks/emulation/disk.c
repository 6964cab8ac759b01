/* Usage: disk SHARED IMAGE
 *
 * Covers the file IMAGE with a FUSE mount that has the same content, but delays writes and flushes. A loop device makes a
 * disk of that. One thread speaks the kernel's protocol, so that delays overlap and cost little processor time.
 * The program ends when the file is unmounted and no longer in use.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/fuse.h>
#include <poll.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include "shared.h"

enum { MAX_TRANSFER = 256 << 10, MAX_HEADERS = 4096, QUEUE_DEPTH = 256, MAX_DELAYED = 4096 };

/* An idle disk saves up its limits for so many seconds. */
static const double BURST = 0.1;

static struct delayed_reply {
	double due;
	uint64_t request;
	uint32_t written; /* 0 for a flush */
} delayed[MAX_DELAYED];
static int delayed_count;

static int fuse;
static int image;

static void reply(uint64_t request, int error, void *body, size_t size)
{
	struct fuse_out_header header = { .len = sizeof header + size, .error = -error, .unique = request };
	struct iovec parts[] = { { &header, sizeof header }, { body, size } };

	/* ENOENT: the kernel has given up the request. */
	if (writev(fuse, parts, 2) < 0 && errno != ENOENT) {
		err(1, "cannot reply");
	}
}

static void reply_at(double due, uint64_t request, uint32_t written)
{
	if (delayed_count == MAX_DELAYED) {
		errx(1, "too many requests at once");
	}
	delayed[delayed_count++] = (struct delayed_reply){ due, request, written };
}

/* Returns when the next reply is due. */
static double send_due_replies(void)
{
	double time = now();
	double next = time + 1;
	int kept = 0;

	for (int i = 0; i < delayed_count; i++) {
		if (delayed[i].due <= time) {
			struct fuse_write_out body = { .size = delayed[i].written };
			reply(delayed[i].request, 0, &body, body.size > 0 ? sizeof body : 0);
		} else {
			next = MIN(next, delayed[i].due);
			delayed[kept++] = delayed[i];
		}
	}
	delayed_count = kept;
	return next;
}

static void handle_init(uint64_t request)
{
	struct fuse_init_out body = {
		.major = 7,
		.minor = 31,
		.max_readahead = MAX_TRANSFER,
		.flags = FUSE_ASYNC_READ | FUSE_BIG_WRITES | FUSE_ASYNC_DIO | FUSE_MAX_PAGES,
		.max_background = QUEUE_DEPTH,
		.congestion_threshold = QUEUE_DEPTH,
		.max_write = MAX_TRANSFER,
		.max_pages = MAX_TRANSFER / getpagesize(),
	};
	reply(request, 0, &body, sizeof body);
}

static void handle_attributes(uint64_t request)
{
	struct fuse_attr_out body = {
		.attr_valid = 24 * 3600,
		.attr = { .ino = FUSE_ROOT_ID, .size = lseek(image, 0, SEEK_END), .mode = S_IFREG | 0600, .nlink = 1 },
	};
	reply(request, 0, &body, sizeof body);
}

static void handle_read(uint64_t request, const struct fuse_read_in *range)
{
	static char content[MAX_TRANSFER];
	ssize_t size = pread(image, content, MIN(range->size, sizeof content), range->offset);
	reply(request, size < 0 ? errno : 0, content, MAX(size, 0));
}

static void handle_write(uint64_t request, const struct fuse_write_in *range)
{
	static double busy_until;
	double time = now();

	if (pwrite(image, range + 1, range->size, range->offset) != (ssize_t)range->size) {
		reply(request, EIO, NULL, 0);
		return;
	}

	/* Writes queue up for the stricter of both limits. Their latencies then overlap. */
	double by_count = seconds_for(1, shared->writes_per_second);
	double by_size = seconds_for(range->size, shared->disk_bytes_per_second);
	busy_until = MAX(busy_until, time - BURST) + MAX(by_count, by_size);
	reply_at(MAX(busy_until, time) + shared->write_time, request, range->size);
}

static void handle(const struct fuse_in_header *header)
{
	const void *body = header + 1;

	switch (header->opcode) {
	case FUSE_INIT:
		handle_init(header->unique);
		break;
	case FUSE_GETATTR:
	case FUSE_SETATTR:
		handle_attributes(header->unique);
		break;
	case FUSE_OPEN:
		reply(header->unique, 0, &(struct fuse_open_out){ 0 }, sizeof(struct fuse_open_out));
		break;
	case FUSE_READ:
		handle_read(header->unique, body);
		break;
	case FUSE_WRITE:
		handle_write(header->unique, body);
		break;
	case FUSE_FSYNC: /* The image is not flushed: the real disk would add its own time. */
		reply_at(now() + shared->flush_time, header->unique, 0);
		break;
	case FUSE_FORGET:
	case FUSE_BATCH_FORGET:
	case FUSE_INTERRUPT: /* These take no reply. */
		break;
	default:
		reply(header->unique, ENOSYS, NULL, 0);
	}
}

static void mount_over(const char *path)
{
	image = open(path, O_RDWR);
	if (image < 0) {
		err(1, "cannot open %s", path);
	}
	fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK);
	if (fuse < 0) {
		err(1, "cannot open /dev/fuse");
	}

	char options[100];
	snprintf(options, sizeof options, "fd=%d,rootmode=100600,user_id=0,group_id=0,allow_other", fuse);
	if (mount("emulated-disk", path, "fuse", 0, options) != 0) {
		err(1, "cannot mount %s", path);
	}
}

int main(int argc, char **argv)
{
	static union {
		struct fuse_in_header header;
		char bytes[MAX_HEADERS + MAX_TRANSFER];
	} request;

	if (argc != 3) {
		errx(2, "usage: disk SHARED IMAGE");
	}
	set_up(argv[1]);
	mount_over(argv[2]);
	report_ready();

	for (;;) {
		double next = send_due_replies();
		if (read(fuse, &request, sizeof request) > 0) {
			handle(&request.header);
		} else if (errno == ENODEV) {
			return 0;
		} else {
			struct timespec timeout = time_until(next);
			ppoll(&(struct pollfd){ .fd = fuse, .events = POLLIN }, 1, &timeout, NULL);
		}
	}
}
