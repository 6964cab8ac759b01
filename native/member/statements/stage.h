/* Replaces a database by the pages of a SQLite file: protocol.md, 2.13. */
#ifndef DQLITE_MEMBER_STAGE_H
#define DQLITE_MEMBER_STAGE_H

#include "statements.h"

/* limits.c */
unsigned statement_timeout(void); /* ms; 0: none */

/* stage.c */
/* Give the connection dqlite_stage() and dqlite_stage_limits(). Return an error code of SQLite. */
int add_stage_functions(struct connection *c);
/* Note what PRAGMA dqlite_check_stage or dqlite_replace asks for, and return the answer of the authorizer. */
int authorize_check(struct connection *c, const char *value, const char *schema);
int authorize_replace(struct connection *c, const char *value, const char *schema);
/* As sqlite3_step(), for these two. */
int step_with_stage(struct connection *c);

/* stage_check.c */
/* Whether a member can take a file with this first page and size; else the statement is refused. */
bool is_usual_file(struct connection *c, const uint8_t *header, sqlite3_int64 size);
/* Check all of the file that `db` has open, and refuse the statement with its first fault. Return an error code of SQLite. */
int check_file(struct connection *c, sqlite3 *db, bool is_thorough);

/* stage_digest.c */
int add_digest(sqlite3 *db);

#endif
