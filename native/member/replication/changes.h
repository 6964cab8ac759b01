/* Which tables the commits have changed, for clients that wait for that. */
#ifndef DQLITE_MEMBER_CHANGES_H
#define DQLITE_MEMBER_CHANGES_H

#include "store/store.h"

#include <src/lib/queue.h>

enum { TABLE_WORDS = 16, TABLE_BITS = 64 * TABLE_WORDS };

/* A set of tables, with one bit for the hash of each name. For a commit and for a watch, the empty set means all tables. */
struct tables {
	uint64_t words[TABLE_WORDS];
};

struct watch {
	struct tables tables;
	/* Called once, unless end_watch() comes first. An entry is being applied, so it must not answer or close connections. */
	void (*changed)(struct watch *watch);
	queue place;
};

/* The body of the answer to WAIT (protocol.md, 2.11). */
struct table_version {
	uint64_t index; /* a copy that has applied this entry has the last change of the tables */
	uint64_t version;
	uint64_t schema_version;
};

/* changes.c; in any thread */
uint64_t hash_of_table(const char *name);
void add_table(struct tables *tables, const char *name);
void add_tables(struct tables *tables, const struct tables *more);

/* changes.c; in the thread of the event loop */
/* The entry `index` has confirmed commits of this leader. `tables`: NULL if they have changed the schema. */
void note_changes(struct store *s, const struct tables *tables, uint64_t index);
/* Call it before the following functions, and only if leads_fully(). False without memory. */
bool track_changes(struct store *s);
struct table_version version_of(const struct store *s, const struct tables *tables);
/* The caller sets `tables` and `changed`, and keeps the store until end_watch(). */
void begin_watch(struct store *s, struct watch *watch);
void end_watch(struct watch *watch);

#endif
