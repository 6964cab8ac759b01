/* EXEC_MANY requests: many rows, many statements, or a batch. */
#ifndef DQLITE_MEMBER_MANY_H
#define DQLITE_MEMBER_MANY_H

#include "common/member.h"

struct gateway;
struct handle;
struct tuple_decoder;

enum { MAX_BATCH_STATEMENTS = 126 }; /* whose results fit into a receipt */

/* What an EXEC_MANY request has to do, and how far it is: see many.c. */
struct many {
	bool is_running;              /* the connection's request is one */
	unsigned long long rows;      /* for which its statement runs; 0: all statements of its text run once */
	unsigned long long batch;     /* statements with their own values, which are committed together; else 0 */
	unsigned long long done;      /* rows or statements */
	unsigned long long changed;   /* rows of tables */
	bool has_failed;              /* the next row or statement, by itself */
	const char *rest;             /* of the text, behind the statement that was compiled last */
	struct tuple_decoder *values; /* of the rows to come */
	void *client;                 /* libdqlite's record */
	struct {
		sqlite3_int64 last_rowid, changed;
	} results[MAX_BATCH_STATEMENTS]; /* of a batch */
};

/* many.c */
/* Note what an EXEC_MANY request wants, and make an EXEC_SQL of it. If it returns true, end_many() completes the response. */
bool begin_many(struct gateway *g, struct handle *request);
void end_many(struct handle *request, int type);
/* The bytes of `results` with which a RESULT ends. */
size_t batch_results_size(const struct many *many);
/* What libdqlite gets of the text behind a statement: nothing if many.c runs it; NULL behind a query, if nothing follows. */
const char *rest_of_text(struct connection *c, const char *rest);
/* Called before the first row is bound, for a statement with `wanted` parameters. */
void note_values(struct connection *c, unsigned long wanted, struct tuple_decoder *values);
/* Run an EXEC_MANY request from its first statement on. Return SQLITE_DONE, or an error. */
int run_many(struct connection *c, sqlite3_stmt *first);

/* limits.c */
/* From now on, the list of running statements has the text and age of `next`, instead of those of its request. */
void show_next_statement(struct connection *c, sqlite3_stmt *next);

#endif
