/* Computes the checksum of a version, by which members compare their copies (replication/verify.c).
 *
 * It is a sum over all pages, of a hash of the page's number and its CRC. So it does not depend on which pages are in the base's
 * file, and needs none of their contents: the base has their CRCs beside it. The sum of each chunk of that file is kept until one
 * of its pages changes.
 */
#include "inside.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

struct chunk_sum {
	uint64_t sum;
	uint32_t pages; /* 0: it is not known */
};

/* The finalizer of SplitMix64. */
uint64_t mix_bits(uint64_t x)
{
	x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
	x = (x ^ x >> 27) * 0x94d049bb133111eb;
	return x ^ x >> 31;
}

unsigned long long member_combine_sums(const unsigned *sums, unsigned count, unsigned first)
{
	uint64_t total = 0;
	for (unsigned i = 0; i < count; i++) {
		total += mix_bits((uint64_t)(first + i) << 32 | sums[i]);
	}
	return total;
}

void forget_chunk_sum(struct store *s, uint32_t number)
{
	uint32_t chunk = (number - 1) / CHUNK_PAGES;
	if (chunk < s->chunk_count) {
		s->chunk_sums[chunk].pages = 0;
	}
}

void forget_chunk_sums(struct store *s)
{
	free(s->chunk_sums);
	s->chunk_sums = NULL;
	s->chunk_count = 0;
}

/* Without memory, the chunk is read again next time. */
static void keep_chunk_sum(struct store *s, uint32_t chunk, struct chunk_sum found)
{
	if (chunk >= s->chunk_count) {
		uint32_t count = s->filed / CHUNK_PAGES + 1;
		struct chunk_sum *more = chunk < count ? realloc(s->chunk_sums, count * sizeof *more) : NULL;
		if (more == NULL) {
			return;
		}
		memset(more + s->chunk_count, 0, (count - s->chunk_count) * sizeof *more);
		s->chunk_sums = more;
		s->chunk_count = count;
	}
	s->chunk_sums[chunk] = found;
}

static bool has_page_in(const struct node *root, uint32_t first, uint32_t count)
{
	uint32_t number = next_own_page(root, NULL, first);
	return number != 0 && number < first + count;
}

/* Read the CRCs of some pages of the base's file. Releases the lock meanwhile. Return how many it has, or -1 with `errno`. */
static ssize_t read_filed_crcs(struct store *s, uint32_t first, uint32_t count, uint32_t *crcs)
{
	if (first > s->filed) {
		return 0;
	}
	char path[PATH_MAX];
	snprintf(path, sizeof path, "%s.sums", s->path);
	unlock_store();
	int file = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t size = file < 0 ? -1 : pread(file, crcs, count * sizeof *crcs, (off_t)(first - 1) * (off_t)sizeof *crcs);
	int error = errno;
	if (file >= 0) {
		close(file);
	}
	lock_store();
	errno = error;
	return size < 0 ? -1 : size / (ssize_t)sizeof *crcs;
}

static uint32_t crc_of(const struct page *p)
{
	return p->frame != NULL ? member_checksum((const char *)p->frame->content, PAGE) : p->slot != 0 ? p->sum : 0;
}

static int compute_chunk(struct store *s, const struct version *v, uint32_t chunk, bool rereads, uint64_t *sum)
{
	uint32_t first = chunk * CHUNK_PAGES + 1, crcs[CHUNK_PAGES];
	uint32_t count = v->size - first < CHUNK_PAGES ? v->size - first + 1 : CHUNK_PAGES;
	bool is_filed = !has_page_in(v->root, first, count) && !has_page_in(v->held, first, count);
	if (is_filed && !rereads && chunk < s->chunk_count && s->chunk_sums[chunk].pages == count) {
		*sum = s->chunk_sums[chunk].sum;
		return 0;
	}
	uint64_t moves = s->moves;
	ssize_t filed = read_filed_crcs(s, first, count, crcs);
	int error = errno;
	if (moves != s->moves) {
		return EAGAIN;
	}
	for (uint32_t i = 0; i < count; i++) {
		const struct page *p = is_filed ? NULL : find_page(v->root, first + i);
		p = p != NULL || is_filed ? p : find_page(v->held, first + i);
		if (p == NULL && i >= filed) { /* only then: the file may be that of a removed database of this name, and gone */
			return filed < 0 ? error : ENODATA;
		}
		crcs[i] = p != NULL ? crc_of(p) : crcs[i];
	}
	*sum = member_combine_sums(crcs, count, first);
	if (is_filed) {
		keep_chunk_sum(s, chunk, (struct chunk_sum){ *sum, count });
	}
	return 0;
}

int checksum_of_chunk(struct view *v, uint32_t chunk, bool rereads, uint64_t *sum)
{
	lock_store();
	int error = v->version->is_dropped ? ESTALE : compute_chunk(v->store, v->version, chunk, rereads, sum);
	unlock_store();
	return error;
}

void member_sum_pages(const char *pages, unsigned count, unsigned *sums)
{
	for (unsigned i = 0; i < count; i++) {
		sums[i] = member_checksum(pages + (size_t)i * PAGE, PAGE);
	}
}
