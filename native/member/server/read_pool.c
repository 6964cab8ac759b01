/* Keeps connections for READ requests, in the thread of the event loop. As any other, they see the confirmed version. */
#include "engine.h"
#include "server.h"

enum { MOST_KEPT = 16 };

static sqlite3 *kept[MOST_KEPT]; /* the one used last is the first; some may be NULL */
static unsigned forgotten;       /* how often one had to go */

static int place_of(const char *name)
{
	int i = 0;
	while (i < MOST_KEPT && (kept[i] == NULL || strcmp(sqlite3_db_filename(kept[i], "main"), name) != 0)) {
		i++;
	}
	return i;
}

static void close_reader(sqlite3 *db)
{
	if (db != NULL) {
		__wrap_sqlite3_close_v2(db);
	}
}

int take_copy(const char *name, struct copy *copy)
{
	int i = place_of(name), rc = SQLITE_OK;
	*copy = (struct copy){ i < MOST_KEPT ? kept[i] : NULL, forgotten };
	if (i < MOST_KEPT) {
		kept[i] = NULL;
	} else if ((rc = open_reader(name, &copy->db, member_vfs())) != SQLITE_OK) {
		close_reader(copy->db);
	}
	return rc;
}

void return_copy(struct copy *copy)
{
	if (copy->forgotten != forgotten || place_of(sqlite3_db_filename(copy->db, "main")) < MOST_KEPT) {
		close_reader(copy->db);
		return;
	}
	int i = 0;
	while (i < MOST_KEPT - 1 && kept[i] != NULL) {
		i++;
	}
	close_reader(kept[i]);
	memmove(kept + 1, kept, (size_t)i * sizeof *kept);
	kept[0] = copy->db;
}

void forget_copy(const char *name)
{
	int i = place_of(name);
	forgotten++;
	if (i < MOST_KEPT) {
		close_reader(kept[i]);
		kept[i] = NULL;
	}
}

void forget_copies(void)
{
	for (int i = 0; i < MOST_KEPT; i++) {
		close_reader(kept[i]);
		kept[i] = NULL;
	}
}
