/* The PRAGMAs that concern the guard of child rows. */
#ifndef DQLITE_MEMBER_CHILD_ROWS_H
#define DQLITE_MEMBER_CHILD_ROWS_H

#include "statements.h"

/* For PRAGMA defer_foreign_keys. It stays on while there are orphans, so that the commit finds them. */
int authorize_deferring(struct connection *c);
int authorize_keeping_children(struct connection *c, const char *value, const char *schema);

#endif
