/* Gives a process memory pages of SYSTEM_PAGE bytes, as far as sysconf(), mmap() and madvise() show them: see large_pages.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static uintptr_t whole_pages(uintptr_t bytes)
{
	return (bytes + SYSTEM_PAGE - 1) & ~(uintptr_t)(SYSTEM_PAGE - 1);
}

long sysconf(int name)
{
	return name == _SC_PAGESIZE ? SYSTEM_PAGE : REAL(sysconf)(name);
}

/* Map one page too many, and cut the mapping down to where a large page begins. */
void *mmap(void *address, size_t size, int protection, int flags, int file, off_t offset)
{
	size_t slack = address == NULL && (flags & MAP_ANONYMOUS) && size % SYSTEM_PAGE == 0 && size > 0 ? SYSTEM_PAGE : 0;
	char *mapped = REAL(mmap)(address, size + slack, protection, flags, file, offset);
	if (mapped == MAP_FAILED || slack == 0) {
		return mapped;
	}
	size_t before = whole_pages((uintptr_t)mapped) - (uintptr_t)mapped;
	if (before > 0) {
		munmap(mapped, before);
	}
	munmap(mapped + before + size, slack - before);
	return mapped + before;
}

void *mmap64(void *address, size_t size, int protection, int flags, int file, off64_t offset)
{
	return mmap(address, size, protection, flags, file, offset);
}

/* Linux refuses an address within a page, but rounds a length up. */
int madvise(void *address, size_t size, int advice)
{
	if (whole_pages((uintptr_t)address) != (uintptr_t)address) {
		errno = EINVAL;
		return -1;
	}
	return REAL(madvise)(address, whole_pages(size), advice);
}
