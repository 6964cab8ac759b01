/* Refuses a transaction that the cluster cannot take, as soon as it has changed too many pages. */
#include "engine.h"
#include "member.h"

enum { PAGES_PER_MB = 256 };

bool may_send_parts(void)
{
	const struct raft_configuration *members = listed_members();
	for (unsigned i = 0; members != NULL && i < members->n; i++) {
		if (refuses_parts(members->servers[i].id)) {
			return false;
		}
	}
	return true;
}

void note_limits(struct connection *c)
{
	c->most_pages = may_send_parts() ? UINT32_MAX : largest_entry();
}

bool allows_pages(struct connection *c, uint32_t count)
{
	if (count > c->most_pages) {
		refuse(c, SQLITE_FULL, "the transaction is too large: it changes more than the limit of %u MB; commit more often",
		       c->most_pages / PAGES_PER_MB);
	}
	return count <= c->most_pages;
}
