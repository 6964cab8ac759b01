/* Knows whether anybody is copying the member's files (files.c), and so needs the log from where the copy began.
 *
 * Each request of a reader may come on another connection, so a reader names its loan by a random id. A read after all loans
 * have expired begins the loan 0. dqlite_node/data/checkpoint/checkpointer.py decides how much of the log stays for them.
 */
#include "engine.h"
#include "inside.h"

enum {
	MAX_LOANS = 256,
	TIMEOUT_MS = 20000 /* without a read, after which all readers have given up */
};

static long long loans[MAX_LOANS]; /* only for the thread of the event loop, as the next two */
static int count;
static bool has_overflowed; /* there are more, which end only by the timeout */
static atomic_llong lent_until;

int member_has_loans(void)
{
	return now_ms() < atomic_load(&lent_until);
}

/* Return the place of a loan, or `count`. */
static int find(long long id)
{
	int at = 0;
	while (at < count && loans[at] != id) {
		at++;
	}
	return at;
}

void begin_loan(long long id)
{
	if (!member_has_loans()) {
		count = 0;
		has_overflowed = false;
	}
	if (find(id) == MAX_LOANS) {
		has_overflowed = true;
	} else if (find(id) == count) {
		loans[count++] = id;
	}
	atomic_store(&lent_until, now_ms() + TIMEOUT_MS);
}

void renew_loans(void)
{
	if (member_has_loans()) {
		atomic_store(&lent_until, now_ms() + TIMEOUT_MS);
	} else {
		begin_loan(0);
	}
}

void end_loan(long long id)
{
	int at = find(id);
	if (at < count) {
		loans[at] = loans[--count];
	}
	if (count == 0 && !has_overflowed) {
		atomic_store(&lent_until, 0);
	}
}
