/* zone_local() and zone_utc(): the clock of a named time zone. Both take the name, and seconds since 1970.
 *
 * The offsets come from Python's zoneinfo, about a year of one zone at a time, and each connection keeps some such spans.
 */
#include "binding.h"
#include "functions.h"

#include <stdlib.h>

static const char KEY[] = "dqlite named zones";
enum { DAY = 86400, SPAN = 1 << 25 /* seconds */, MOST_NUMBERS = 17, KEPT_SPANS = 64 };
static const long long FIRST_TIME = -62135596800 - 2 * DAY, LAST_TIME = 253402300800 + 2 * DAY; /* the years 1 to 9999 */

struct span {
	char name[48];
	long long start;
	int count;                       /* 0 while it is unused */
	long long numbers[MOST_NUMBERS]; /* the first offset from UTC; then pairs of a time, and the offset from then on */
};

static int (*read_span)(const char *name, long long start, long long end, long long *numbers, int room);

void member_read_zones_by(int (*read)(const char *name, long long start, long long end, long long *numbers, int room))
{
	read_span = read;
}

static void fail(sqlite3_context *context, const char *format, const char *name)
{
	char *text = sqlite3_mprintf(format, name);
	sqlite3_result_error(context, text == NULL ? "out of memory" : text, -1);
	sqlite3_free(text);
}

/* NULL after an error. */
static const struct span *find_span(sqlite3_context *context, const char *name, long long time)
{
	sqlite3 *db = sqlite3_context_db_handle(context);
	struct span *spans = sqlite3_get_clientdata(db, KEY);
	if (spans == NULL && ((spans = calloc(KEPT_SPANS, sizeof *spans)) == NULL || sqlite3_set_clientdata(db, KEY, spans, free) != SQLITE_OK)) {
		sqlite3_result_error_nomem(context);
		return NULL;
	}

	long long start = time - (time % SPAN + SPAN) % SPAN;
	unsigned long long place = 0;
	for (const char *letter = name; *letter != '\0'; letter++) {
		place = place * 31 + (unsigned char)*letter;
	}
	struct span *span = &spans[(place + (unsigned long long)(start / SPAN)) % KEPT_SPANS];
	if (span->count > 0 && span->start == start && strcmp(span->name, name) == 0) {
		return span;
	}

	span->count = strlen(name) < sizeof span->name ? read_span(name, start, start + SPAN, span->numbers, MOST_NUMBERS) : 0;
	if (span->count <= 0) {
		fail(context, span->count == 0 ? "no such time zone: %.80s" : "the leader cannot read the time zone %s", name);
		return NULL;
	}
	span->start = start;
	strcpy(span->name, name);
	return span;
}

/* False after an error. */
static bool find_offset(sqlite3_context *context, const char *name, long long time, long long *offset)
{
	const struct span *span = find_span(context, name, time);
	if (span == NULL) {
		return false;
	}
	int at = span->count - 1;
	while (at > 0 && span->numbers[at - 1] > time) {
		at -= 2;
	}
	*offset = span->numbers[at];
	return true;
}

/* Return the zone's name, or NULL if there is no result. */
static const char *read_arguments(sqlite3_context *context, sqlite3_value **values, long long *time)
{
	struct connection *c = connection_of(sqlite3_context_db_handle(context));
	if (c->leader == NULL) { /* such a read runs in the thread of the event loop, which must not wait for a file */
		refuse(c, MEMBER_FOR_LEADER, "time zones are for the leader, not for a read of this member's copy");
		sqlite3_result_error(context, "time zones are for the leader", -1);
		return NULL;
	}
	*time = sqlite3_value_int64(values[1]);
	bool is_time = sqlite3_value_type(values[1]) == SQLITE_INTEGER && *time >= FIRST_TIME && *time <= LAST_TIME;
	return is_time ? (const char *)sqlite3_value_text(values[0]) : NULL;
}

static void zone_local(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	long long time, offset;
	const char *name = read_arguments(context, values, &time);
	if (name != NULL && find_offset(context, name, time, &offset)) {
		sqlite3_result_int64(context, time + offset);
	}
}

/* As in PostgreSQL, a time that the clock shows twice is the later one, and one that it skips has the offset from before. */
static void zone_utc(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	long long time, before, after, then;
	const char *name = read_arguments(context, values, &time);
	if (name != NULL && find_offset(context, name, time - DAY, &before) && find_offset(context, name, time + DAY, &after) &&
	    find_offset(context, name, time - after, &then)) {
		sqlite3_result_int64(context, time - (then == after ? after : before));
	}
}

int add_named_zones(sqlite3 *db)
{
	int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_DIRECTONLY; /* not for a schema, since governments change the rules */
	int rc = SQLITE_OK;
	if (read_span != NULL && !is_added_function("zone_local") && !is_added_function("zone_utc")) {
		rc = sqlite3_create_function(db, "zone_local", 2, flags, NULL, zone_local, NULL, NULL);
		rc = rc != SQLITE_OK ? rc : sqlite3_create_function(db, "zone_utc", 2, flags, NULL, zone_utc, NULL, NULL);
	}
	return rc;
}
