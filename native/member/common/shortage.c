/* Tells whether the process lacks file descriptors or memory. libdqlite reports both as errors of the disk, or as each other. */
#include "member.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

enum { SOME_DESCRIPTORS = 4, SOME_MEMORY = 16 << 20 };

/* Whatever has failed may have given back a few since. */
static bool lacks_descriptors(void)
{
	int files[SOME_DESCRIPTORS], count = 0;
	while (count < SOME_DESCRIPTORS && (files[count] = open("/", O_RDONLY | O_CLOEXEC)) >= 0) {
		count++;
	}
	bool lacks = count < SOME_DESCRIPTORS && (errno == EMFILE || errno == ENFILE);
	while (count > 0) {
		close(files[--count]);
	}
	return lacks;
}

static bool lacks_memory(void)
{
	void *some = mmap(NULL, SOME_MEMORY, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	return some == MAP_FAILED || munmap(some, SOME_MEMORY) != 0;
}

const char *shortage(bool is_memory)
{
	int error = errno;
	if (error == EMFILE || error == ENFILE || lacks_descriptors()) {
		return "the process has no file descriptors left, of which each connection takes one; raise its limit"
		       " (LimitNOFILE, ulimit -Hn)";
	}
	if (is_memory || error == ENOMEM || lacks_memory()) {
		return "the process has too little memory; lower its cache_size, or raise its limit (MemoryMax, ulimit -d, ulimit -v)";
	}
	return NULL;
}
