/* Lets the modifiers 'localtime' and 'utc' of SQLite's date functions use the time zone of the client.
 *
 * A client tells its zone as a table of offsets (protocol.md, 2.4), so members need no database of zones, and all give the same
 * answers. Clients that tell none get the zone of this process.
 */
#define _DEFAULT_SOURCE /* gmtime_r */
#include "functions.h"

#include <pthread.h>
#include <stdlib.h>
#include <time.h>

static const char KEY[] = "dqlite zone", PREFIX[] = "zone ";
enum { MOST_NUMBERS = 1001, DAY = 86400 };

/* Seconds: the first offset from UTC; then pairs of a time since 1970, and the offset from then on. */
struct zone {
	int count;
	long long numbers[];
};

static struct zone *asked;                    /* by the last OPEN, in the thread of the event loop */
static __thread struct connection *stepping; /* whose statement runs in this thread */

/* NULL if `text` is no zone, or memory is short. */
static struct zone *read_zone(const char *text)
{
	if (text == NULL || strncmp(text, PREFIX, strlen(PREFIX)) != 0) {
		return NULL;
	}
	long long numbers[MOST_NUMBERS];
	int count = 0;
	for (text += strlen(PREFIX); *text != '\0'; count++) {
		char *end;
		long long number = strtoll(text, &end, 10);
		if (end == text || count == MOST_NUMBERS || (count % 2 == 0 && (number < -DAY || number > DAY))) {
			return NULL;
		}
		numbers[count] = number;
		text = end;
	}
	struct zone *zone = count % 2 == 0 ? NULL : malloc(sizeof *zone + (size_t)count * sizeof *numbers);
	if (zone != NULL) {
		zone->count = count;
		memcpy(zone->numbers, numbers, (size_t)count * sizeof *numbers);
	}
	return zone;
}

/* SQLite calls this in place of localtime_r(), with a time from 1970 to 2038. Return 0 for success. */
static int local_time(const void *moment, void *parts)
{
	time_t time = *(const time_t *)moment;
	if (stepping != NULL && stepping->leader == NULL) { /* all clients share such a connection */
		refuse(stepping, MEMBER_FOR_LEADER, "local times are for the leader, not for a read of this member's copy");
		return 1;
	}
	const struct zone *zone = stepping == NULL ? NULL : sqlite3_get_clientdata(stepping->db, KEY);
	if (zone == NULL) {
		return localtime_r(&time, parts) == NULL;
	}
	int offset = zone->count - 1;
	while (offset > 0 && zone->numbers[offset - 1] > time) {
		offset -= 2;
	}
	time += zone->numbers[offset];
	return gmtime_r(&time, parts) == NULL;
}

/* SQLite has no other way to replace localtime_r(). tests/dbapi/core/test_time_zone.py fails if this one is gone. */
static void replace_local_time(void)
{
	sqlite3_test_control(SQLITE_TESTCTRL_LOCALTIME_FAULT, 2, local_time);
}

void note_zone(const char *text)
{
	free(asked);
	asked = read_zone(text);
}

int add_zone(struct connection *c)
{
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	pthread_once(&once, replace_local_time);
	if (c->leader == NULL || asked == NULL) {
		return SQLITE_OK;
	}
	struct zone *zone = asked;
	asked = NULL;
	return sqlite3_set_clientdata(c->db, KEY, zone, free);
}

bool change_zone(struct connection *c, const char *text)
{
	struct zone *zone = read_zone(text);
	return zone != NULL && sqlite3_set_clientdata(c->db, KEY, zone, free) == SQLITE_OK;
}

void use_zone_of(struct connection *c)
{
	stepping = c;
}
