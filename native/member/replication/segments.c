/* Closes the open segment of the log before it is full.
 *
 * The base follows closed segments only (dqlite_node/data/checkpoint/apply.py). Without this, a cluster with few writes would keep the
 * file of a removed database for months.
 */
#include "engine.h"
#include "inside.h"

static atomic_ullong removed; /* pages */
static atomic_bool is_wanted;

/* Requests that wait until the open segments are closed. libdqlite can lose one that comes while writes go on behind another,
 * so ours holds up writes, for some ms, and waits until there is no other.
 */
static _Thread_local int barriers;

void note_removal(unsigned pages)
{
	atomic_fetch_add(&removed, pages);
}

unsigned long long member_removed_pages(void)
{
	return atomic_load(&removed);
}

void member_close_segment(void)
{
	atomic_store(&is_wanted, true);
}

int __wrap_UvBarrier(struct uv *uv, raft_index next_index, struct UvBarrierReq *request)
{
	barriers++; /* first, since the request may be done at once */
	int rc = UvBarrier(uv, next_index, request);
	barriers -= rc != 0;
	return rc;
}

void __wrap_UvUnblock(struct uv *uv)
{
	barriers--;
	UvUnblock(uv);
}

static void go_on(struct UvBarrierReq *request)
{
	if (can_write_log()) { /* else the member stops, and libdqlite frees the barrier */
		__wrap_UvUnblock(request->data);
	}
}

void close_segment_if_wanted(struct raft *r)
{
	static struct UvBarrierReq request;
	if (barriers == 0 && can_write_log() && atomic_exchange(&is_wanted, false)) {
		struct uv *uv = member_io()->impl;
		request = (struct UvBarrierReq){ .blocking = true, .data = uv, .cb = go_on };
		__wrap_UvBarrier(uv, raft_last_index(r) + 1, &request);
	}
}
