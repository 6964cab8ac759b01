/* Asks the kernel only once for the ids of the process and of a thread.
 *
 * libdqlite keeps a trace of its last steps, which it prints if an assertion fails. It asks for an id with each record: some
 * 100 system calls for a commit.
 *
 * This can go when libdqlite remembers the ids itself: tests/member/test_thread_id.py passes without it.
 */
#include "engine.h"

#include <stdarg.h>
#include <sys/syscall.h>

enum { MOST_ARGUMENTS = 6 }; /* of a system call. Like the C library, this passes on all of them, whatever was given */

pid_t __wrap_getpid(void)
{
	static _Thread_local pid_t id;
	return id != 0 ? id : (id = getpid());
}

long __wrap_syscall(long number, ...)
{
	static _Thread_local long id;
	if (number == SYS_gettid) {
		return id != 0 ? id : (id = syscall(SYS_gettid));
	}
	long given[MOST_ARGUMENTS];
	va_list arguments;
	va_start(arguments, number);
	for (int i = 0; i < MOST_ARGUMENTS; i++) {
		given[i] = va_arg(arguments, long);
	}
	va_end(arguments);
	return syscall(number, given[0], given[1], given[2], given[3], given[4], given[5]);
}
