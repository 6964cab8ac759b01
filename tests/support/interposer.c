/* Lets calls of a member to the C library fail, while certain files are in the folder $INTERPOSER: see interposer.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* Whether the fault is on. Its argument is the target of a symbolic link, which changes in one step. */
static bool is_on(const char *fault, char argument[PATH_MAX])
{
	char path[PATH_MAX];
	int before = errno;
	snprintf(path, sizeof path, "%s/%s", getenv("INTERPOSER"), fault);
	ssize_t size = readlink(path, argument, PATH_MAX - 1);
	argument[size < 0 ? 0 : size] = '\0';
	errno = before;
	return size >= 0;
}

static long long number_of(const char *fault)
{
	char argument[PATH_MAX];
	return is_on(fault, argument) ? atoll(argument) : -1;
}

/* Closed segments have names of 16 digits, a dash, and 16 more. */
int unlink(const char *path)
{
	static long long count;
	const char *name = strrchr(path, '/');
	long long wanted = number_of("kill at removal");
	if (wanted > 0 && name != NULL && strlen(name + 1) == 33 && name[17] == '-' && ++count == wanted) {
		raise(SIGKILL);
	}
	return REAL(unlink)(path);
}

static void count_id(void)
{
	char counter[PATH_MAX];
	FILE *file = is_on("counted ids", counter) ? fopen(counter, "a") : NULL;
	if (file != NULL) {
		fputc('.', file);
		fclose(file);
	}
}

extern pid_t __getpid(void); /* is not counted */

pid_t getpid(void)
{
	count_id();
	return __getpid();
}

/* libdqlite writes its log by asynchronous I/O. Its event loop tries first, and asks a thread if that would have to wait. */
long syscall(long number, ...)
{
	long a[6];
	va_list arguments;
	va_start(arguments, number);
	for (int i = 0; i < 6; i++) {
		a[i] = va_arg(arguments, long);
	}
	va_end(arguments);
	if (number == SYS_gettid) {
		count_id();
	}
	long long refusal = number == SYS_io_setup ? number_of("no aio") : 0;
	if (refusal > 0) {
		errno = (int)refusal;
		return -1;
	}
	while (number == SYS_io_submit && number_of("hanging log") == __getpid()) {
		if ((*(struct iocb **)a[2])->aio_flags & IOCB_FLAG_RESFD) {
			errno = EAGAIN;
			return -1;
		}
		usleep(10000);
	}
	long long slowest = number == SYS_io_submit ? number_of("slow log") : 0;
	if (slowest > 0) {
		struct timespec now;
		if ((*(struct iocb **)a[2])->aio_flags & IOCB_FLAG_RESFD) {
			errno = EAGAIN;
			return -1;
		}
		clock_gettime(CLOCK_MONOTONIC, &now);
		usleep(now.tv_nsec % 1000 * slowest); /* the last digits differ from member to member */
	}
	return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

/* The kernel often runs the receiver first, and on a busy machine the sender then waits for its turn. */
ssize_t write(int file, const void *from, size_t size)
{
	struct sockaddr_in peer = { 0 };
	socklen_t length = sizeof peer;
	int before = errno;
	bool is_tcp = getpeername(file, (struct sockaddr *)&peer, &length) == 0 && peer.sin_family == AF_INET;
	bool stalls = is_tcp && number_of("stall after answer") == ntohs(peer.sin_port);
	errno = before;
	ssize_t written = REAL(write)(file, from, size);
	while (stalls && number_of("stall after answer") > 0) {
		usleep(10000);
	}
	return written;
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
	static __typeof__(&clock_gettime) real;
	real = real == NULL ? REAL(clock_gettime) : real;
	int rc = real(clock, now);
	if (rc == 0 && clock == CLOCK_REALTIME) {
		char own[32], argument[PATH_MAX];
		snprintf(own, sizeof own, "clock of %d", __getpid());
		now->tv_sec += is_on("clock ahead", argument) || is_on(own, argument) ? atoll(argument) : 0;
	}
	return rc;
}

void *realloc(void *memory, size_t size)
{
	extern void *__libc_realloc(void *memory, size_t size);
	if (size > 1 << 16 && (long long)size == number_of("no memory")) {
		errno = ENOMEM;
		return NULL;
	}
	return __libc_realloc(memory, size);
}

/* A task for the member's pool of threads has this size (statements/threads.c, common/pool.c). */
void *malloc(size_t size)
{
	extern void *__libc_malloc(size_t size);
	if (size == 7 * sizeof(void *) && number_of("no tasks") == __getpid()) {
		errno = ENOMEM;
		return NULL;
	}
	return __libc_malloc(size);
}

int open(const char *path, int flags, ...)
{
	char refused[PATH_MAX];
	va_list arguments;
	va_start(arguments, flags);
	mode_t mode = va_arg(arguments, mode_t);
	va_end(arguments);
	if (is_on("no descriptor", refused) && strcmp(path, refused) == 0) {
		errno = EMFILE;
		return -1;
	}
	return REAL(open)(path, flags, mode);
}

int open64(const char *path, int flags, ...) __attribute__((alias("open")));

static bool is_unreadable(int file)
{
	char bad[PATH_MAX], link[64], path[PATH_MAX] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", file);
	if (!is_on("bad sectors", bad) || readlink(link, path, sizeof path - 1) < 0 || strcmp(path, bad) != 0) {
		return false;
	}
	errno = EIO;
	return true;
}

ssize_t read(int file, void *into, size_t size)
{
	return is_unreadable(file) ? -1 : REAL(read)(file, into, size);
}

ssize_t pread(int file, void *into, size_t size, off_t offset)
{
	return is_unreadable(file) ? -1 : REAL(pread)(file, into, size, offset);
}

ssize_t pread64(int file, void *into, size_t size, off64_t offset)
{
	return pread(file, into, size, offset);
}

ssize_t preadv2(int file, const struct iovec *parts, int count, off_t offset, int flags)
{
	return is_unreadable(file) ? -1 : REAL(preadv2)(file, parts, count, offset, flags);
}

ssize_t preadv64v2(int file, const struct iovec *parts, int count, off64_t offset, int flags)
{
	return preadv2(file, parts, count, offset, flags);
}

/* A bad sector of a mapped file gives SIGBUS, as does a page behind the end of an empty one. */
void *mmap(void *address, size_t size, int protection, int flags, int file, off_t offset)
{
	int mapped = file >= 0 && is_unreadable(file) ? memfd_create("empty", MFD_CLOEXEC) : file;
	return REAL(mmap)(address, size, protection, flags, mapped, offset);
}

void *mmap64(void *address, size_t size, int protection, int flags, int file, off64_t offset)
{
	return mmap(address, size, protection, flags, file, offset);
}
