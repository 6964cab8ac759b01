/* What limits.c does at the ticks of the event loop. */
#ifndef DQLITE_MEMBER_TIMEOUTS_H
#define DQLITE_MEMBER_TIMEOUTS_H

/* Disconnect the clients whose transaction has been idle for longer than the limit. */
void end_idle_transactions(void);

#endif
