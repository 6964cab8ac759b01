/* Marks each transaction of the log with its time, and with the rows that it has removed or changed.
 *
 * The leader writes that into bytes of the entry that libdqlite leaves empty and nobody reads. So all members have the same,
 * and who goes back in time finds the moment without an index (dqlite_dbapi/wire/log.py).
 *
 * The stamp goes on steadily when the clock jumps, as far as this member knows how much time has passed. The entry also has the
 * offset of the clock from the stamp, so that readers see each jump (dqlite_node/data/history/clock_jumps.py).
 */
#include "engine.h"
#include "inside.h"

#include <stdlib.h>
#include <time.h>

enum {
	KINDS = 2, /* offsets in an entry; 1 has its type */
	SINGLE = 3,
	ROWS = 4,
	NAME = 8,
	FRAMES = 2, /* the type that changes pages */
	OFFSET = 8, /* from the stamp: the low 4 bytes of the clock's offset, one of libdqlite, and the high 3 bytes */
	AFTER_NAME = 16,
	MEASURED = 0x40,     /* beside the kinds: the clock has jumped, but the stamps tell the time since the last transaction */
	UNMEASURED = 0x80,   /* nobody knows that time */
	TOLERANCE = 1000000, /* µs; smaller steps of the clock are no jumps */
	AT_ONCE = 10000,     /* µs within which both clocks have to be read */
	ACTIONS = ACTION_DELETE | ACTION_UPDATE | ACTION_DROP
};

/* In µs: the stamp of the newest transaction, since 1970; the offset of the clock from it; the stamp when this machine started. */
static _Thread_local int64_t newest, offset, at_boot;
/* Whether this member saw a transaction when it happened. If not, `at_boot` may be too early by any time. */
static _Thread_local bool is_witness;

char *time_of(const struct raft_buffer *entry)
{
	char *content = entry->base;
	if (entry->len <= NAME || content[1] != FRAMES) {
		return NULL;
	}
	size_t size = strnlen(content + NAME, entry->len - NAME) / sizeof(uint64_t) * sizeof(uint64_t) + sizeof(uint64_t);
	return NAME + size + AFTER_NAME > entry->len ? NULL : content + NAME + size;
}

void note_rows(struct connection *c, unsigned actions, sqlite3_int64 cascaded)
{
	sqlite3_int64 affected = sqlite3_total_changes64(c->db) - c->commit->changes_noted;
	c->commit->changes_noted += affected;
	if ((actions & (ACTIONS | ACTION_INSERT)) == 0) {
		return;
	}
	if ((actions & ACTION_DROP) != 0) {
		c->commit->changed_by |= ACTION_DROP;
	} else if ((actions & (ACTION_INSERT | ACTION_OTHER)) == 0) {
		sqlite3_int64 count = sqlite3_changes64(c->db);
		c->commit->changed_by |= count > 0 ? actions & ACTIONS : 0;
		c->commit->changed_rows += count;
		c->commit->affected_rows += count > 0 ? affected : 0;
	} else if (cascaded > 0) {
		c->commit->changed_by |= ACTION_DELETE | ACTION_UPDATE; /* the replaced rows are still there */
		c->commit->affected_rows += cascaded;
	}
}

void forget_rows(struct connection *c)
{
	c->commit->changed_by = 0;
	c->commit->changed_rows = 0;
	c->commit->affected_rows = 0;
	c->commit->changes_before = sqlite3_total_changes64(c->db);
	c->commit->changes_noted = c->commit->changes_before;
}

static int64_t read_clock(clockid_t clock)
{
	struct timespec now;
	clock_gettime(clock, &now);
	return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

/* Advance `newest` and `offset` for a transaction that happens now; return MEASURED, UNMEASURED or 0. */
static unsigned advance(void)
{
	int64_t since_boot, clock;
	do {
		since_boot = read_clock(CLOCK_BOOTTIME);
		clock = read_clock(CLOCK_REALTIME);
	} while (read_clock(CLOCK_BOOTTIME) - since_boot > AT_ONCE);
	int64_t steady = at_boot + since_boot > newest ? at_boot + since_boot : newest + 1;
	unsigned elapsed = 0;
	if (!is_witness) {
		/* Time may have passed. The stamps follow the clock again if that does not take them back. */
		elapsed = UNMEASURED;
		if (newest == 0 || clock >= steady - TOLERANCE) {
			offset = 0;
		} else if (clock - offset < steady - TOLERANCE) {
			offset = clock - steady;
		}
	} else if (llabs(clock - offset - steady) > TOLERANCE) {
		elapsed = MEASURED;
		offset = llabs(clock - steady) > TOLERANCE ? clock - steady : 0;
	}
	newest = clock - offset > newest ? clock - offset : newest + 1; /* no two have the same stamp */
	at_boot = newest - since_boot;
	is_witness = true;
	return elapsed;
}

void write_stamp(const struct raft_buffer *entry, unsigned kinds, sqlite3_int64 changed_rows, bool is_single)
{
	char *at = time_of(entry);
	uint32_t rows = changed_rows > UINT32_MAX ? UINT32_MAX : (uint32_t)changed_rows;
	unsigned elapsed = advance();
	memcpy(at, &newest, sizeof newest);
	memcpy(at + OFFSET, &offset, 4);
	memcpy(at + OFFSET + 5, (char *)&offset + 4, 3);
	char *content = entry->base;
	content[KINDS] = (char)(kinds / ACTION_DELETE | elapsed);
	content[SINGLE] = is_single;
	memcpy(content + ROWS, &rows, sizeof rows);
}

void note_time(uint64_t time)
{
	int64_t least = (int64_t)time - read_clock(CLOCK_BOOTTIME);
	if (newest == 0 || least > at_boot + TOLERANCE) {
		at_boot = least;
		is_witness = false;
	}
	newest = (int64_t)time > newest ? (int64_t)time : newest;
}

void read_stamp(const struct raft_buffer *entry)
{
	char *at = time_of(entry);
	int64_t time = 0, shifted = 0;
	if (at != NULL) {
		memcpy(&time, at, sizeof time);
	}
	struct raft *r = member_raft();
	if (time == 0 || (time <= newest && r != NULL && raft_state(r) == RAFT_LEADER)) { /* it has no stamp, or is our own */
		return;
	}
	memcpy((char *)&shifted + 1, at + OFFSET, 4);
	memcpy((char *)&shifted + 5, at + OFFSET + 5, 3);
	if (shifted / 256 != offset || (((char *)entry->base)[KINDS] & UNMEASURED) != 0) {
		is_witness = is_witness && (((char *)entry->base)[KINDS] & MEASURED) != 0;
	}
	offset = shifted / 256; /* with its sign */
	note_time((uint64_t)time);
	/* A commit may come late, so a witness keeps what it knows unless the difference is small. */
	int64_t least = time - read_clock(CLOCK_BOOTTIME);
	if (r != NULL && is_level(r, TOLERANCE / 2000) && (!is_witness || least > at_boot - TOLERANCE / 2)) {
		at_boot = least;
		is_witness = true;
	}
}
