/* Keeps the highest file descriptors in reserve for the member itself. server/peers.c decides how many. */
#include "member.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/syscall.h>
#include <unistd.h>

static long reserve_begins = INT_MAX; /* set before a node starts */

void reserve_descriptors(long lowest)
{
	reserve_begins = lowest;
}

bool is_reserved(int descriptor)
{
	return descriptor >= reserve_begins;
}

/* The system gives out the lowest number that is free. So this counts whatever takes descriptors. */
bool has_descriptors_left(void)
{
	int next = fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, 0);
	if (next >= 0) {
		syscall(SYS_close, next); /* not close(): the thread sanitizer has not seen it being opened */
	}
	return next >= 0 && next < reserve_begins;
}
