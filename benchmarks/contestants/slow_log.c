/* Loaded before all other libraries, this lets each write of a server's log take 2 ms longer, as a cloud's disk does. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static void linger(void)
{
	struct timespec rest = { .tv_nsec = 2000000 };
	while (nanosleep(&rest, &rest) != 0 && errno == EINTR) {
	}
}

/* libdqlite uses asynchronous I/O. Its event loop tries first, and asks a thread if that would have to wait. */
long syscall(long number, ...)
{
	static __typeof__(&syscall) real;
	long a[6];
	va_list arguments;
	va_start(arguments, number);
	for (int i = 0; i < 6; i++) {
		a[i] = va_arg(arguments, long);
	}
	va_end(arguments);
	if (number == SYS_io_submit) {
		if ((*(struct iocb **)a[2])->aio_flags & IOCB_FLAG_RESFD) {
			errno = EAGAIN;
			return -1;
		}
		linger();
	}
	real = real == NULL ? REAL(syscall) : real;
	return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

/* PostgreSQL writes, and then flushes. */
int fdatasync(int file)
{
	static __typeof__(&fdatasync) real;
	char link[64], path[PATH_MAX] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", file);
	if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/pg_wal/") != NULL) {
		linger();
	}
	real = real == NULL ? REAL(fdatasync) : real;
	return real(file);
}
