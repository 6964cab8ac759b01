/* What happens when a transaction or a statement begins. */
#ifndef DQLITE_MEMBER_BEGIN_H
#define DQLITE_MEMBER_BEGIN_H

#include "statements.h"

/* begin.c */
/* Clear the error, the cancellation and the limits of the statement that has ended. */
void forget_last_statement(struct connection *c);
/* Clear what the transaction that has ended has written and dropped. */
void forget_last_transaction(struct connection *c);
/* Run BEGIN between two requests. Return false if a transaction is open, or memory is short. */
bool begin_transaction(struct connection *c);

#endif
