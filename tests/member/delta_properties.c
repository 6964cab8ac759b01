/* Encodes random entries, and decodes their deltas whole, cut and altered. Usage: PROGRAM SEED ROUNDS
 *
 * Each buffer has its exact size, so that the address sanitizer sees any access beyond it.
 */
#include "replication/delta_format.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

enum { OLD_ENTRIES = 4, OLD_SIZE = 3 * PAGE, INDEX = OLD_ENTRIES + 1, MAX_PAGES = 6, DAMAGES = 20, HEADER_SIZE = 16 };
enum outcome { REFUSED, EXACT, WRONG };

static char *old_entries[INDEX]; /* by their index, from 1 on */
static unsigned deltas, whole, refusals;

static uint32_t below(size_t limit)
{
	return (uint32_t)((size_t)random() % limit);
}

static void randomize(char *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) {
		bytes[i] = (char)random();
	}
}

static const char *find_page(uint64_t index, uint32_t offset)
{
	assert(index >= 1 && index < INDEX);
	return offset <= OLD_SIZE - PAGE ? old_entries[index] + offset : NULL;
}

static const char *find_nothing(uint64_t index, uint32_t offset)
{
	(void)index, (void)offset;
	return NULL;
}

static const char *find_other_page(uint64_t index, uint32_t offset)
{
	return find_page(index % OLD_ENTRIES + 1, offset);
}

/* Make a page from an old one, or from zeros. Return the most bytes that its delta may take. */
static size_t make_page(char *page, struct page_change *change)
{
	*change = (struct page_change){ .old = { below(INDEX), below(OLD_SIZE - PAGE + 1) } };
	bool has_old = change->old.distance != 0;
	memset(page, 0, PAGE);
	if (has_old) {
		memcpy(page, find_page(INDEX - change->old.distance, change->old.offset), PAGE);
	}
	if (below(4) == 0) {
		randomize(page, PAGE);
		change->blocks = has_old ? UINT64_MAX : 0;
		return HEADER_SIZE + PAGE;
	}
	unsigned changes = below(8);
	for (unsigned i = 0; i < changes; i++) {
		uint32_t at = below(PAGE);
		page[at]++;
		change->blocks |= (uint64_t)has_old << at / BLOCK;
	}
	return HEADER_SIZE + changes * BLOCK;
}

static enum outcome decode(const struct delta_source *entry, const char *delta, size_t size, page_finder *finder)
{
	char *copy = memcpy(malloc(size), delta, size);
	size_t total = decoded_size(copy, size);
	assert(total <= MAX_DELTA_ENTRY);
	char *out = malloc(total);
	enum outcome outcome = REFUSED;
	if (decode_delta(copy, size, INDEX, finder, out)) {
		outcome = total == entry->size && memcmp(out, entry->bytes, total) == 0 ? EXACT : WRONG;
	}
	refusals += outcome == REFUSED;
	free(copy);
	free(out);
	return outcome;
}

/* Some damage is harmless, such as another offset into a page of zeros. None may give another entry. */
static void check_damage(const struct delta_source *entry, const char *delta, size_t size)
{
	assert(decode(entry, delta, below(size), find_page) == REFUSED);

	char *altered = memcpy(calloc(size + 1, 1), delta, size);
	assert(decode(entry, altered, size + 1, find_page) == REFUSED);

	size_t headers = HEADER_SIZE + entry->head + HEADER_SIZE; /* up to the first block */
	size_t at = below(below(2) ? headers : size);
	altered[at] ^= (char)(1 << below(8));
	assert(decode(entry, altered, size, find_page) != WRONG);

	memset(altered + at, below(2) ? 0xff : 0, below(size - at) % HEADER_SIZE);
	assert(decode(entry, altered, size, find_page) != WRONG);
	free(altered);
}

static void check_random_entry(void)
{
	uint32_t head = WORD * (1 + below(12)), pages = 1 + below(MAX_PAGES), tail = WORD * below(6);
	uint32_t total = head + pages * PAGE + tail;
	char *bytes = malloc(total), *delta = malloc(total);
	randomize(bytes, head);
	randomize(bytes + total - tail, tail);
	struct page_change changes[MAX_PAGES];
	size_t limit = HEADER_SIZE + head + tail;
	for (uint32_t i = 0; i < pages; i++) {
		limit += make_page(bytes + head + i * PAGE, &changes[i]);
	}

	struct delta_source entry = { bytes, total, head, pages, changes };
	size_t size = encode_delta(&entry, delta);
	if (size == 0) {
		assert(limit > total);
		whole++;
	} else {
		assert(size <= limit && size % WORD == 0);
		assert(decode(&entry, delta, size, find_page) == EXACT);
		assert(decode(&entry, delta, size, find_nothing) != WRONG);
		assert(decode(&entry, delta, size, find_other_page) != WRONG);
		for (int i = 0; i < DAMAGES; i++) {
			check_damage(&entry, delta, size);
		}
		deltas++;
	}
	free(bytes);
	free(delta);
}

int main(int count, char **arguments)
{
	assert(count == 3);
	srandom((unsigned)atol(arguments[1]));
	for (int index = 1; index < INDEX; index++) {
		old_entries[index] = malloc(OLD_SIZE);
		randomize(old_entries[index], OLD_SIZE);
	}
	for (long round = atol(arguments[2]); round > 0; round--) {
		check_random_entry();
	}
	printf("%u %u %u\n", deltas, whole, refusals);
	return 0;
}
