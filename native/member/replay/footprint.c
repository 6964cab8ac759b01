/* Keeps and compares footprints. One that runs out of room claims more than its transaction has done, never less. */
#include "inside.h"

#include <stdlib.h>

enum { FIRST_ROOM = 16, MAX_ROOM = 16384 }; /* places for locks, of which half stay free */

const struct table_use *find_table(const struct footprint *f, uint64_t table)
{
	for (int i = 0; i < f->table_count; i++) {
		if (f->tables[i].table == table) {
			return &f->tables[i];
		}
	}
	return NULL;
}

struct table_use *use_table(struct footprint *f, uint64_t table)
{
	const struct table_use *found = find_table(f, table);
	if (found != NULL) {
		return &f->tables[found - f->tables];
	}
	if (f->table_count < MAX_TABLES) {
		f->tables[f->table_count++] = (struct table_use){
			.table = table, .highest_read = NO_KEY, .lowest = ALL_KEYS, .highest = NO_KEY, .first_chosen = ALL_KEYS
		};
	}
	if (f->table_count == MAX_TABLES) { /* the last place stands for all further tables */
		f->tables[MAX_TABLES - 1].table = 0;
		f->is_incomplete = true;
		f->has_unknown_changes = true;
	}
	return &f->tables[f->table_count - 1];
}

static uint64_t *place_of(uint64_t *locks, size_t room, uint64_t lock)
{
	size_t i = lock / LOCK_KINDS % room;
	while (locks[i] != 0 && locks[i] != lock) {
		i = (i + 1) % room;
	}
	return &locks[i];
}

bool has_lock(const struct footprint *f, uint64_t lock)
{
	return f->room > 0 && *place_of(f->locks, f->room, lock) == lock;
}

static bool grow(struct footprint *f)
{
	size_t room = f->room == 0 ? FIRST_ROOM : 2 * f->room, more = (room - f->room) * sizeof *f->locks;
	uint64_t *locks = room <= MAX_ROOM && may_record(more) ? calloc(room, sizeof *locks) : NULL;
	if (locks == NULL) {
		return false;
	}
	for (size_t i = 0; i < f->room; i++) {
		*place_of(locks, room, f->locks[i]) = f->locks[i];
	}
	atomic_fetch_add(&concurrent_counters.record_bytes, (long long)more);
	free(f->locks);
	f->locks = locks;
	f->room = room;
	return true;
}

bool add_lock(struct footprint *f, uint64_t lock)
{
	if (has_lock(f, lock)) {
		return true;
	}
	if (2 * f->lock_count >= f->room && !grow(f)) {
		return false;
	}
	*place_of(f->locks, f->room, lock) = lock;
	f->lock_count++;
	return true;
}

void add_time(struct footprint *f, sqlite3_int64 time)
{
	f->first_time = f->first_time != 0 ? f->first_time : time;
	f->last_time = higher(f->last_time, time);
}

void merge_footprint(struct footprint *into, const struct footprint *from)
{
	bool fits = true;
	for (size_t i = 0; fits && i < from->room; i++) {
		fits = from->locks[i] == 0 || add_lock(into, from->locks[i]);
	}
	for (const struct table_use *use = from->tables; use < from->tables + from->table_count; use++) {
		struct table_use *sum = use_table(into, use->table);
		sum->highest_read = higher(sum->highest_read, use->highest_read);
		sum->lowest = lower(sum->lowest, use->lowest);
		sum->highest = higher(sum->highest, use->highest);
		sum->first_chosen = lower(sum->first_chosen, use->first_chosen);
		sum->has_hidden_key |= use->has_hidden_key;
		sum->is_written |= use->is_written;
		sum->has_changes |= use->has_changes;
		sum->has_more_rows |= use->has_more_rows || (!fits && use->has_changes);
	}
	add_time(into, from->first_time);
	add_time(into, from->last_time);
	into->names_rowid |= from->names_rowid;
	into->reads_for_update |= from->reads_for_update;
	into->is_incomplete |= from->is_incomplete;
	into->has_unknown_changes |= from->has_unknown_changes;
}

void clear_footprint(struct footprint *f)
{
	atomic_fetch_sub(&concurrent_counters.record_bytes, (long long)(f->room * sizeof *f->locks));
	free(f->locks);
	memset(f, 0, sizeof *f);
}

bool has_chosen_keys(const struct footprint *f)
{
	int i = 0;
	while (i < f->table_count && f->tables[i].first_chosen == ALL_KEYS) {
		i++;
	}
	return i < f->table_count;
}

/* --- two transactions ----------------------------------------------------------------------------- */

uint64_t common_lock(const struct footprint *a, const struct footprint *b, enum lock_kind kind)
{
	if (a->room > b->room) {
		return common_lock(b, a, kind);
	}
	for (size_t i = 0; i < a->room; i++) {
		if (a->locks[i] % LOCK_KINDS == kind && has_lock(b, a->locks[i])) {
			return a->locks[i];
		}
	}
	return 0;
}

bool may_share_row(const struct footprint *committed, const struct footprint *open)
{
	for (const struct table_use *use = open->tables; use < open->tables + open->table_count; use++) {
		const struct table_use *other = find_table(committed, use->table);
		bool lacks_rows = other != NULL && other->has_changes && (use->has_more_rows || other->has_more_rows);
		bool may_lock = committed->reads_for_update && (committed->is_incomplete || (other != NULL && other->highest_read != NO_KEY));
		if (use->has_changes && (lacks_rows || may_lock || committed->has_unknown_changes || open->has_unknown_changes)) {
			return true;
		}
	}
	/* Two upserts that both create the row have only its unique value in common. */
	return common_lock(committed, open, ROW_LOCK) != 0 || common_lock(committed, open, VALUE_LOCK) != 0;
}

static bool may_see(const struct table_use *one, const struct table_use *other)
{
	return (other->highest != NO_KEY && one->highest_read >= other->lowest) || (one->has_changes && other->has_more_rows);
}

bool are_dependent(const struct footprint *a, const struct footprint *b)
{
	for (const struct table_use *one = a->tables; one < a->tables + a->table_count; one++) {
		const struct table_use *other = find_table(b, one->table);
		if (other != NULL && (may_see(one, other) || may_see(other, one))) {
			return true;
		}
	}
	return (a->is_incomplete && b->table_count > 0) || (b->is_incomplete && a->table_count > 0) || common_lock(a, b, ROW_LOCK) != 0;
}

bool has_later_key(const struct footprint *later, const struct footprint *earlier)
{
	for (const struct table_use *use = earlier->tables; use < earlier->tables + earlier->table_count; use++) {
		const struct table_use *other = find_table(later, use->table);
		sqlite3_int64 highest = other != NULL ? other->highest : later->table_count == MAX_TABLES ? ALL_KEYS : NO_KEY;
		if (highest > use->first_chosen && (!use->has_hidden_key || later->names_rowid || earlier->names_rowid)) {
			return true;
		}
	}
	return false;
}
