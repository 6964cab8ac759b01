/* Who a client is, and what it may do (docs/topics/passwords.md). */
#ifndef DQLITE_MEMBER_RIGHTS_H
#define DQLITE_MEMBER_RIGHTS_H

#include "member.h"

/* The numbers are those of `Right` in dqlite_node/gate/rights.py. */
enum right {
	RIGHT_READ = 1, RIGHT_WRITE = 2, RIGHT_DUMP = 4, RIGHT_BACKUP = 8, RIGHT_OPERATE = 16, RIGHT_MEMBER = 32,
	RIGHT_ALL_DATABASES = 64,
	ALL_RIGHTS = 127
};

/* It does not change, and lives as long as its client's socket. In place of one, NULL has no rights. */
struct identity {
	unsigned rights;
	bool is_certificate;
	const char *name;
	const char *databases; /* without RIGHT_ALL_DATABASES: one name after the other, and an empty one at the end */
};

/* Of clients that have not come through a gate. */
extern const struct identity unrestricted;
/* Of those that server/local_accounts.c does not admit. */
extern const struct identity other_account;

/* Why something is not allowed. */
struct refusal {
	int code;
	char text[800];
};

/* rights.c */
bool has_rights(const struct identity *who, unsigned rights);
/* Whether it may read a database, or learn that there is one. */
bool may_read(const struct identity *who, const char *database);
/* Whether it may see and cancel the statements of a connection. */
bool may_see(const struct identity *who, const struct connection *c);
/* What it takes to change a database. */
unsigned rights_to_write(const char *database);
/* Whether a request is allowed; else fill in `why`. `database`: the one that it names or that is open; NULL without one. */
bool allows_request(const struct identity *who, int type, const char *database, struct refusal *why);
/* What a SQL function or a PRAGMA of ours needs. */
unsigned rights_for_function(const char *name);
unsigned rights_for_pragma(const char *name);
/* Whether the client of a connection has these rights; else its statement is refused. `what` and `name` are for the text. */
bool require_rights(struct connection *c, unsigned rights, const char *what, const char *name);
/* In a SQL function: who calls it. */
const struct identity *caller_of(sqlite3_context *context);

#endif
