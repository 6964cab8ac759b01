/* The numbers and fields of the protocol between clients and members (docs/contributors/protocol.md). */
#ifndef DQLITE_MEMBER_WIRE_H
#define DQLITE_MEMBER_WIRE_H

#include "member.h"

struct cursor;

/* Types of requests. Ours begin at 200; libdqlite has fewer than 32. */
enum { OPEN = 3, EXEC_SQL = 8, QUERY_SQL = 9, INTERRUPT = 10, DUMP = 15 };
enum { READ = 200, EXEC_MANY = 201, LONG_READ = 202, LOCK = 203, LINEARIZABLE_QUERY = 204, ENROL = 205, OUTCOME = 206, WAIT = 207 };

/* In the schema of a request (protocol.md, 2.12). */
enum {
	BEGIN_FLAG = 0x80,      /* BEGIN runs first */
	CONCURRENT_FLAG = 0x40, /* that transaction is concurrent */
	UNORDERED_FLAG = 0x20,  /* and its keys need not be in the order of commits */
};

/* Types of responses. */
enum { FAILURE = 0, RESULT = 6, ROWS = 7, FILES = 9 };

enum { NOT_FOUND = 1002 }; /* the code of a FAILURE: there is no such database */

/* wire.c */
/* Read the next field of a request; false if its body is too short. */
bool take_number(struct cursor *cursor, unsigned long long *number);
bool take_text(struct cursor *cursor, const char **text);
/* Write the body of a FAILURE; return that type. */
int write_failure(struct buffer *out, unsigned long long code, const char *text);

#endif
