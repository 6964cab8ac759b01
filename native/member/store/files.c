/* Reads pages from the base's files and from the overflow, and compares them with their checksums.
 *
 * The files of a few databases are open at a time. Nobody has the lock while waiting for the disk, so a read counts only if no
 * place of that database has changed meanwhile. Only then is a wrong checksum damage.
 */
#define _GNU_SOURCE /* preadv2 */
#include "inside.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <sysexits.h>
#include <unistd.h>

/* The file of a database, and that of its checksums. */
struct pair {
	struct pair *next;   /* the one used last is the first */
	struct store *store; /* NULL: it is to be closed */
	int pages, sums;
	unsigned readers;
};

static struct pair *pairs;
static long most_pairs = 8;

void limit_open_files(long count)
{
	lock_store();
	most_pairs = count;
	unlock_store();
}

static struct pair *find_pair(struct store *s)
{
	struct pair **place = &pairs, *pair;
	while ((pair = *place) != NULL && pair->store != s) {
		place = &pair->next;
	}
	if (pair != NULL) {
		*place = pair->next;
		pair->next = pairs;
		pairs = pair;
	}
	return pair;
}

void forget_files(struct store *s)
{
	struct pair *pair = find_pair(s);
	s->moves++;
	if (pair != NULL) {
		pair->store = NULL;
		wake_keeper(); /* closing a removed file takes as long as removing it */
	}
}

static void close_pair(struct pair *pair)
{
	close(pair->pages);
	close(pair->sums);
	free(pair);
}

bool close_forgotten_files(void)
{
	long count = 0;
	for (struct pair **place = &pairs, *pair; (pair = *place) != NULL; place = &pair->next) {
		if ((pair->store == NULL || ++count > most_pairs) && pair->readers == 0) {
			*place = pair->next;
			unlock_store();
			close_pair(pair);
			lock_store();
			return true;
		}
	}
	return false;
}

/* Open a store's files, unless something changes meanwhile. Return 0, or the system's error number. */
static int open_pair(struct store *s)
{
	char path[PATH_MAX];
	uint64_t moves = s->moves;
	struct pair *pair = malloc(sizeof *pair);
	if (pair == NULL) {
		return ENOMEM;
	}
	int end = snprintf(path, sizeof path, "%s.sums", s->path) - (int)strlen(".sums");
	unlock_store();
	*pair = (struct pair){ .sums = open(path, O_RDONLY | O_CLOEXEC) };
	path[end] = '\0';
	pair->pages = pair->sums < 0 ? -1 : open(path, O_RDONLY | O_CLOEXEC);
	int error = pair->pages < 0 ? errno : 0;
	lock_store();
	pair->store = error == 0 && moves == s->moves && find_pair(s) == NULL ? s : NULL;
	pair->next = pairs;
	pairs = pair;
	close_forgotten_files();
	return error;
}

/* Return 0, or the system's error number: EAGAIN if it would have to wait, or if the file system cannot tell. */
static int read_at(int file, void *out, size_t size, off_t offset, bool may_wait)
{
	ssize_t found;
	do {
		found = may_wait ? pread(file, out, size, offset) : preadv2(file, &(struct iovec){ out, size }, 1, offset, RWF_NOWAIT);
	} while (found < 0 && errno == EINTR);
	return found == (ssize_t)size ? 0 : !may_wait ? EAGAIN : found < 0 ? errno : ENODATA;
}

/* Other members have the page, and one of them should lead. The next start reads the log, and so needs no overflow. */
static void end_member(struct store *s, uint32_t number, bool is_in_base, int error)
{
	char text[2 * PATH_MAX], path[PATH_MAX];
	int size = snprintf(text, sizeof text, "page %u of database %s in %s is damaged: %s\n", number, s->name,
			    is_in_base ? s->path : "the overflow of the cache", error != 0 ? strerror(error) : "it does not match its checksum");
	fprintf(stderr, "<3>%s", text);
	snprintf(path, sizeof path, "%s/base/doubted", member_folder());
	if (is_in_base) {
		(void)!write(open(path, O_CREAT | O_TRUNC | O_WRONLY | O_CLOEXEC, 0600), text, (size_t)size);
	}
	_exit(EX_IOERR);
}

static int fetch_pair(struct store *s, uint32_t number, bool may_wait)
{
	uint64_t moves = s->moves;
	int error = may_wait ? open_pair(s) : 0;
	if (error == EMFILE || error == ENFILE || error == ENOMEM) {
		return error == ENOMEM ? SQLITE_IOERR_NOMEM : MEMBER_TOO_MANY_FILES;
	}
	if (error != 0 && moves == s->moves) {
		end_member(s, number, true, error);
	}
	return may_wait ? SQLITE_OK : WOULD_WAIT;
}

int fetch(struct store *s, struct page *p, uint32_t number, bool may_wait)
{
	struct pair *pair = p == NULL ? find_pair(s) : NULL;
	cache.loop_waits += may_wait && is_event_loop();
	if (p == NULL && pair == NULL) {
		return fetch_pair(s, number, may_wait);
	}
	struct frame *f = take_frame();
	if (f == NULL) {
		return SQLITE_IOERR_NOMEM;
	}
	uint64_t moves = s->moves;
	unsigned sum = p == NULL ? 0 : p->sum;
	int file = p == NULL ? pair->pages : overflow_file();
	off_t index = (p == NULL ? number : p->slot) - 1;
	if (pair != NULL) {
		pair->readers++;
	}
	unlock_store();
	int error = read_at(file, f->content, PAGE, index * PAGE, may_wait);
	if (error == 0 && pair != NULL) {
		error = read_at(pair->sums, &sum, sizeof sum, index * (off_t)sizeof sum, may_wait);
	}
	bool is_intact = error == 0 && sum == member_checksum((const char *)f->content, PAGE);
	lock_store();
	if (pair != NULL && --pair->readers == 0 && pair->store == NULL) {
		wake_keeper();
	}
	cache.misses += error != EAGAIN;
	if (error == EAGAIN || moves != s->moves || (p == NULL ? filed_frame(s, number) : p->frame) != NULL) {
		release_frame(f);
	} else if (!is_intact) {
		end_member(s, number, p == NULL, error);
	} else if (p == NULL) {
		give_to_file(f, s, number);
	} else {
		give_to_page(f, p, &cache.clean);
	}
	return error == EAGAIN ? WOULD_WAIT : SQLITE_OK;
}
