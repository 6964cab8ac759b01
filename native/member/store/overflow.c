/* A file without a name, for changed pages that the cache has no room for. It is never synced: the log has all that lasts.
 *
 * Slots are given out in order, group by group, and a page keeps its own when it changes. A group without pages is used again,
 * or given back to the file system. Only the keeper's thread writes.
 */
#define _GNU_SOURCE /* fallocate */
#include "inside.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

enum {
	GROUP = 64,      /* slots */
	HOLE = 255,      /* in place of a group's count: it takes no room on the disk */
	MOST_EMPTY = 64  /* groups that do, while others have pages */
};

static int file = -1;
static uint8_t *counts; /* of the pages in each group */
static uint32_t groups, empty_groups;
static uint32_t current, given = GROUP; /* the group that is being filled, and how many of its slots were given out */
static uint64_t taken;

int overflow_file(void)
{
	return file;
}

uint64_t overflow_pages(void)
{
	return taken;
}

static bool find_group(void)
{
	uint32_t tried = 0;
	bool is_crowded = taken > (uint64_t)groups * GROUP / 8 * 7; /* then a search would take long */
	for (; !is_crowded && tried < groups && counts[current] != 0 && counts[current] != HOLE; tried++) {
		current = (current + 1) % groups;
	}
	if (is_crowded || tried == groups) {
		uint32_t more = groups + groups / 4 + 16;
		uint8_t *larger = more > UINT32_MAX / GROUP ? NULL : realloc(counts, more);
		if (larger == NULL) {
			return false;
		}
		memset(larger + groups, HOLE, more - groups);
		counts = larger;
		current = groups;
		groups = more;
	}
	given = 0;
	return true;
}

static bool take_slot(struct page *p)
{
	if (given == GROUP && !find_group()) {
		return false;
	}
	empty_groups -= counts[current] == 0;
	counts[current] = counts[current] == HOLE ? 1 : counts[current] + 1;
	p->slot = current * GROUP + ++given;
	taken++;
	return true;
}

bool has_spare_slots(void)
{
	return empty_groups > (taken == 0 ? 0 : MOST_EMPTY);
}

void free_slot(struct page *p)
{
	if (p->slot != 0) {
		taken--;
		if (--counts[(p->slot - 1) / GROUP] == 0 && (++empty_groups > MOST_EMPTY || taken == 0)) {
			wake_keeper();
		}
		p->slot = 0;
	}
}

void return_slots(void)
{
	uint32_t first = (uint32_t)((uint8_t *)memchr(counts, 0, groups) - counts), end = first;
	for (; end < groups && counts[end] == 0; end++) {
		counts[end] = HOLE;
		empty_groups--;
	}
	bool is_last = taken == 0 && empty_groups == 0;
	unlock_store();
	/* Some file systems have no holes. */
	fallocate(file, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)first * GROUP * PAGE, (off_t)(end - first) * GROUP * PAGE);
	if (is_last) {
		(void)!ftruncate(file, 0);
	}
	lock_store();
}

static int write_slots(int to, const uint8_t *contents, const uint32_t *slots, int count)
{
	for (int i = 0, run; i < count; i += run) {
		for (run = 1; i + run < count && slots[i + run] == slots[i] + (uint32_t)run; run++) {
		}
		for (ssize_t done = 0, size; done < run * PAGE; done += size) {
			size = pwrite(to, contents + i * PAGE + done, (size_t)(run * PAGE - done), (off_t)(slots[i] - 1) * PAGE + done);
			if (size < 0 && errno != EINTR) {
				return errno;
			}
			size = size < 0 ? 0 : size;
		}
	}
	return 0;
}

int spill(void)
{
	static uint8_t contents[AT_ONCE * PAGE];
	static struct ring on_the_way; /* a frame leaves it if its page is changed or freed meanwhile */
	struct frame *frames[AT_ONCE];
	uint32_t slots[AT_ONCE], sums[AT_ONCE];
	int count = 0, to = file;
	for (struct frame *f; count < AT_ONCE && (f = cache.dirty.first) != NULL && (f->page->slot != 0 || take_slot(f->page));) {
		memcpy(contents + count * PAGE, f->content, PAGE);
		slots[count] = f->page->slot;
		frames[count++] = f;
		move_frame(f, &on_the_way);
	}
	unlock_store();
	member_sum_pages((const char *)contents, (unsigned)count, sums);
	int error = count == 0 ? ENOMEM : to < 0 && (to = open_unnamed(member_folder())) < 0 ? errno : write_slots(to, contents, slots, count);
	lock_store();
	file = to;
	for (int i = 0; i < count; i++) {
		if (frames[i]->ring == &on_the_way) {
			frames[i]->page->sum = sums[i];
			move_frame(frames[i], error == 0 ? &cache.clean : &cache.dirty);
		}
	}
	return error;
}
