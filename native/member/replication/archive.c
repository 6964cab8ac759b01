/* Knows for how long the archive has lacked something that the cluster has (dqlite_node/archive/writer.py).
 *
 * The leader writes the archive, in a thread that it never waits for.
 */
#include "inside.h"

static atomic_ullong led_term; /* 0: this member is not the leader */
static atomic_ullong archived; /* the last entry that the archive has */
static atomic_llong all_at;    /* ms, when that was all; 0: there is no archive */

void note_leadership(unsigned long long term)
{
	atomic_store(&led_term, term);
}

unsigned long long member_led_term(void)
{
	return atomic_load(&led_term);
}

void member_note_archive(unsigned long long index, long long ago_ms)
{
	atomic_store(&archived, index);
	atomic_store(&all_at, now_ms() - ago_ms);
}

void archive_age(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	long long at = atomic_load(&all_at);
	if (at != 0 && member_led_term() != 0) {
		sqlite3_result_int64(context, member_committed() <= atomic_load(&archived) ? 0 : now_ms() - at);
	}
}
