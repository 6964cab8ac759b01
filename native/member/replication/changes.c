/* Keeps a version for the tables of a database, which differs after each commit that may have changed them.
 *
 * The log has only pages, so only the leader knows the tables of a commit: the authorizer adds them to the statement, which adds them to
 * its transaction, and that to its batch. The leader notes them from the first WAIT for a database on. What it does not know counts as
 * changed.
 *
 * A version is the index of an entry plus a random offset, which is new for each term. The term itself would not do, since a restored
 * cluster repeats terms and indexes.
 */
#include "engine.h"
#include "inside.h"

#include <stdlib.h>

#define MAX_OFFSET (1ULL << 52) /* versions stay exact in JavaScript's numbers */

struct changes {
	uint64_t term, offset;
	queue watches;
	struct tables watched; /* at least the tables of `watches`, so that other commits skip the list */
	/* The last entry that has changed any table, that may have changed all, and that has changed those of each bit. */
	uint64_t of_any, of_all, of_bit[TABLE_BITS];
};

uint64_t hash_of_table(const char *name)
{
	uint64_t hash = 0;
	for (; *name != '\0'; name++) {
		hash = hash * 131 + (uint8_t)(*name | ('a' - 'A')); /* in any case */
	}
	return mix_bits(hash);
}

void add_table(struct tables *tables, const char *name)
{
	uint64_t bit = hash_of_table(name) % TABLE_BITS;
	tables->words[bit / 64] |= 1ULL << bit % 64;
}

void add_tables(struct tables *tables, const struct tables *more)
{
	for (int i = 0; i < TABLE_WORDS; i++) {
		tables->words[i] |= more->words[i];
	}
}

static bool intersects(const struct tables *a, const struct tables *b)
{
	uint64_t common = 0;
	for (int i = 0; i < TABLE_WORDS; i++) {
		common |= a->words[i] & b->words[i];
	}
	return common != 0;
}

static bool means_all(const struct tables *tables)
{
	return tables == NULL || !intersects(tables, tables);
}

static void add_watched(struct changes *changes, const struct watch *watch)
{
	if (means_all(&watch->tables)) {
		memset(&changes->watched, 0xff, sizeof changes->watched);
	} else {
		add_tables(&changes->watched, &watch->tables);
	}
}

void begin_watch(struct store *s, struct watch *watch)
{
	queue_insert_tail(&s->changes->watches, &watch->place);
	add_watched(s->changes, watch);
}

void end_watch(struct watch *watch)
{
	queue_remove(&watch->place);
	queue_init(&watch->place); /* so it may be ended again */
}

/* `tables`: NULL for all. */
static void notify_watches(struct changes *changes, const struct tables *tables)
{
	changes->watched = (struct tables){ 0 };
	for (queue *link = changes->watches.next; link != &changes->watches;) {
		struct watch *watch = QUEUE_DATA(link, struct watch, place);
		link = link->next;
		if (tables == NULL || intersects(tables, &watch->tables) || means_all(&watch->tables)) {
			end_watch(watch);
			watch->changed(watch);
		} else {
			add_watched(changes, watch);
		}
	}
}

void note_changes(struct store *s, const struct tables *tables, uint64_t index)
{
	struct changes *changes = s->changes;
	if (changes == NULL) {
		return;
	}
	changes->of_any = index;
	if (means_all(tables)) {
		changes->of_all = index;
		notify_watches(changes, NULL);
		return;
	}
	for (int i = 0; i < TABLE_WORDS; i++) {
		for (uint64_t bits = tables->words[i]; bits != 0; bits &= bits - 1) {
			changes->of_bit[64 * i + __builtin_ctzll(bits)] = index;
		}
	}
	if (intersects(tables, &changes->watched)) {
		notify_watches(changes, tables);
	}
}

bool track_changes(struct store *s)
{
	struct raft *r = member_raft();
	if (s->changes == NULL && (s->changes = calloc(1, sizeof *s->changes)) != NULL) {
		queue_init(&s->changes->watches);
	}
	struct changes *changes = s->changes;
	if (changes != NULL && changes->term != r->current_term) {
		changes->term = r->current_term;
		sqlite3_randomness(sizeof changes->offset, &changes->offset);
		changes->offset %= MAX_OFFSET;
		note_changes(s, NULL, raft_last_applied(r));
	}
	return changes != NULL;
}

struct table_version version_of(const struct store *s, const struct tables *tables)
{
	const struct changes *changes = s->changes;
	uint64_t last = means_all(tables) ? changes->of_any : changes->of_all;
	for (int i = 0; i < TABLE_WORDS; i++) {
		for (uint64_t bits = tables->words[i]; bits != 0; bits &= bits - 1) {
			uint64_t index = changes->of_bit[64 * i + __builtin_ctzll(bits)];
			last = index > last ? index : last;
		}
	}
	return (struct table_version){ last, changes->offset + last, changes->offset + changes->of_all };
}
