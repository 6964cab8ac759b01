/* The statistics of the query planner. */
#ifndef DQLITE_MEMBER_STATISTICS_H
#define DQLITE_MEMBER_STATISTICS_H

#include "replication/replication.h"

/* What a PRAGMA optimize asks for. */
struct optimize {
	unsigned mask;
	int schema; /* its number in the connection; -1: all */
};

/* Of a transaction that has dropped a table. */
struct dropped {
	char *analyzed; /* the tables that had statistics before, as a list for SQL; else NULL */
	bool is_followed_by_alter;
};

/* Note what a PRAGMA optimize asks for, and return the answer of the authorizer. */
int authorize_optimize(struct connection *c, const char *value, const char *schema);
/* Replace what SQLite has compiled for it. Return an error code of SQLite. */
int compile_optimize(struct connection *c, sqlite3_stmt **statement);
/* Whether that statement has nothing to do. */
bool is_optimized(struct connection *c, sqlite3_stmt *statement);
/* Compile a SELECT of the rows of PRAGMA optimize(mask), unless that mask has none. Return an error code of SQLite. */
int compile_list(struct connection *c, const char *mask, sqlite3_stmt **statement);
/* Give the connection the table of pragma_optimize.c. Return an error code of SQLite. */
int add_pragma_optimize(struct connection *c);
/* As sqlite3_step(), for a statement that gathers statistics, or may be a part of the rebuild of a table. */
enum { ACTIONS_ON_STATISTICS = ACTION_OPTIMIZE | ACTION_ANALYZE | ACTION_DROP | ACTION_ALTER | ACTION_COMMIT };
int step_with_statistics(struct connection *c, sqlite3_stmt *statement);
/* The transaction has ended. */
void forget_dropped(struct connection *c);
/* dqlite_tree_size(schema, root page, is middle): about how many entries a table or an index has, from the first or the middle
 * path through its b-tree.
 */
void tree_size(sqlite3_context *context, int count, sqlite3_value **values);

#endif
