/* Lets new connections read their schemas in turn.
 *
 * SQLite reads the whole schema for the first statement of a connection: 10 ms for 1000 tables. When all clients come at once, as
 * to a new leader, dozens of threads would leave the event loop little of the processor.
 */
#include "statements.h"

#include <pthread.h>
#include <time.h>

enum {
	MOST_AT_ONCE = 2,
	PATIENCE_MS = 100 /* in which no read has ended: then one slow schema holds up no others */
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t has_room = PTHREAD_COND_INITIALIZER;
static int reading;
static unsigned ended;

/* Return whether a read has ended meanwhile. */
static bool wait_for_room(void)
{
	unsigned before = ended;
	struct timespec until;
	clock_gettime(CLOCK_REALTIME, &until);
	long long ns = until.tv_nsec + PATIENCE_MS * 1000000LL;
	until = (struct timespec){ until.tv_sec + ns / 1000000000, ns % 1000000000 };
	pthread_cond_timedwait(&has_room, &lock, &until);
	return ended != before;
}

static void begin_first_read(struct connection *c)
{
	bool may_wait = c->run->until == 0; /* else this is the thread of the event loop */
	pthread_mutex_lock(&lock);
	while (may_wait && reading >= MOST_AT_ONCE) {
		may_wait = wait_for_room();
	}
	reading++;
	pthread_mutex_unlock(&lock);
}

static void end_first_read(void)
{
	pthread_mutex_lock(&lock);
	reading--;
	ended++;
	pthread_cond_signal(&has_room);
	pthread_mutex_unlock(&lock);
}

/* Debian's SQLite overwrites the pages that DELETE and DROP TABLE leave empty. Then the whole table would be replicated.
 *
 * The PRAGMAs read the schema. If that fails, no statement can write, and the next one tries again.
 */
int set_up(struct connection *c)
{
	static const char settings[] = "PRAGMA synchronous = OFF; PRAGMA secure_delete = FAST";
	if (c->run->has_settings) {
		return SQLITE_OK;
	}
	c->run->is_set_up = true;
	begin_first_read(c);
	int rc = sqlite3_exec(c->db, settings, NULL, NULL, NULL);
	end_first_read();
	c->run->is_set_up = false;
	c->run->has_settings = rc == SQLITE_OK;
	return rc == SQLITE_BUSY ? rc : SQLITE_OK;
}

int notice_schema(struct connection *c)
{
	return sqlite3_exec(c->db, "SELECT 1 FROM sqlite_schema LIMIT 0", NULL, NULL, NULL);
}
