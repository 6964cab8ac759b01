/* Limits the entries that the leader has in memory because a quorum lacks them, or its own disk does.
 *
 * A batch that waits here costs no more than its pages in the cache. Lines take turns, so that a busy database delays another one by
 * one batch at most. The parts of a large transaction have a limit of their own (sending.c).
 */
#include "commits.h"

enum {
	MAX_UNCONFIRMED = 4096,  /* pages in the admitted batches of all databases: 16 MB */
	MAX_UNWRITTEN = 16 << 20 /* bytes of entries that wait for this member's disk */
};

static queue waiting = { &waiting, &waiting };
static uint32_t admitted_pages;
static bool is_handing_over;

void note_handover(bool is_under_way)
{
	is_handing_over = is_under_way;
}

struct batch *next_batch(const struct line *line)
{
	return line->current != NULL ? line->current->next : line->first;
}

static uint32_t counted_pages(const struct batch *batch)
{
	return batch->part == 0 ? batch->pages : 0;
}

/* A handover waits for open transactions, so their commits must get through even if the disk has stalled. */
static bool is_disk_behind(void)
{
	return unwritten_bytes() >= (is_handing_over ? 2 * MAX_UNWRITTEN : MAX_UNWRITTEN);
}

bool waits_for_own_disk(void)
{
	return !queue_empty(&waiting) && is_disk_behind();
}

/* A batch may exceed the limit alone: while a member takes no parts, it can have any size. */
static bool admit_if_it_fits(struct line *line)
{
	struct batch *batch = next_batch(line);
	if (is_disk_behind() || (admitted_pages > 0 && admitted_pages + counted_pages(batch) > MAX_UNCONFIRMED)) {
		return false;
	}
	admitted_pages += counted_pages(batch);
	line->progress = (struct progress){ .before = line->current != NULL ? line->current->version : NULL };
	line->current = batch;
	return true;
}

bool admit(struct line *line)
{
	if (queue_empty(&waiting) && admit_if_it_fits(line)) {
		return true;
	}
	if (queue_empty(&line->admission)) {
		queue_insert_tail(&waiting, &line->admission);
	}
	return false;
}

static void stop_waiting(struct line *line)
{
	queue_remove(&line->admission);
	queue_init(&line->admission);
}

struct line *admit_next(void)
{
	struct line *line = queue_empty(&waiting) ? NULL : QUEUE_DATA(queue_head(&waiting), struct line, admission);
	if (line == NULL || !admit_if_it_fits(line)) {
		return NULL;
	}
	stop_waiting(line);
	return line;
}

void end_admission(struct line *line)
{
	if (line->current == NULL) { /* it was never admitted, and this member no longer leads */
		stop_waiting(line);
		return;
	}
	admitted_pages -= counted_pages(line->first);
	if (line->current == line->first) {
		line->current = NULL;
	}
}
