/* Remembers the pages that a follower was sent, so that it can get their next versions as deltas; all in the thread of the event loop.
 *
 * The follower has these pages in the end of its log. The leader has not, if the follower is behind. So it keeps a digest of each
 * block, which takes an eighth of the memory, and needs no read from the disk.
 *
 * The digest is the universal hash NH with a secret key, cut to 64 bits. Whatever clients write, a changed block keeps its digest with
 * a probability below 2^-62. The follower also checks the CRC-32 of each entry that it has rebuilt.
 */
#include "sent_pages.h"
#include "engine.h"
#include "inside.h"

#include <stdlib.h>

enum {
	MOST_PAGES = (WINDOW_UNIT << MAX_WINDOW_CODE) / PAGE, /* in the largest window */
	SLOTS = 4 * MOST_PAGES,
	BLOCK_WORDS = BLOCK / WORD
};

struct sent_page {
	raft_index index;  /* of its entry; 0: none */
	uint64_t position; /* of that entry's end */
	uint32_t offset;   /* of the page in the entry */
	uint32_t key;      /* a hash of the database and the page's number */
	uint64_t digests[BLOCKS];
};

struct sent_pages {
	uint64_t position;     /* bytes of all noted entries, counted as base.c does when it compacts the log */
	unsigned next;         /* the place of the oldest page, which the next one takes */
	uint16_t slots[SLOTS]; /* for each key, the place at which its newest version was put */
	struct sent_page pages[MOST_PAGES];
};

static struct {
	uint64_t addends[BLOCK_WORDS];
	unsigned __int128 factor; /* odd; 0 before the first use */
} secret;

static uint64_t digest_of(const char *block)
{
	uint64_t words[BLOCK_WORDS];
	memcpy(words, block, BLOCK);
	unsigned __int128 sum = 0;
	for (unsigned i = 0; i < BLOCK_WORDS; i += 2) {
		sum += (unsigned __int128)(words[i] + secret.addends[i]) * (words[i + 1] + secret.addends[i + 1]);
	}
	return (uint64_t)(sum * secret.factor >> 64);
}

struct sent_pages *new_sent_pages(void)
{
	if (secret.factor == 0) {
		sqlite3_randomness(sizeof secret, &secret);
		secret.factor |= 1;
	}
	return calloc(1, sizeof(struct sent_pages));
}

void note_sent_entry(struct sent_pages *sent, const struct raft_entry *entry)
{
	sent->position += memory_of_entries(entry, 1);
}

struct page_change note_sent_page(struct sent_pages *sent, struct page_place place, const char *page, size_t window)
{
	uint16_t *slot = &sent->slots[place.key % SLOTS];
	const struct sent_page *old = &sent->pages[*slot];
	bool is_kept = old->index != 0 && old->index < place.index && old->key == place.key && sent->position - old->position < window;
	struct page_change change = { .old = { is_kept ? (uint32_t)(place.index - old->index) : 0, is_kept ? old->offset : 0 } };

	struct sent_page *newest = &sent->pages[sent->next]; /* this may be the place of the old version */
	for (unsigned block = 0; block < BLOCKS; block++) {
		uint64_t digest = digest_of(page + block * BLOCK);
		change.blocks |= (uint64_t)(is_kept && digest != old->digests[block]) << block;
		newest->digests[block] = digest;
	}
	newest->index = place.index;
	newest->position = sent->position;
	newest->offset = place.offset;
	newest->key = place.key;
	*slot = (uint16_t)sent->next;
	sent->next = (sent->next + 1) % MOST_PAGES;
	return change;
}
