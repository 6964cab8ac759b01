/* Refuses a transaction that the cluster cannot take, as soon as it has changed too many pages.
 *
 * The event loop sums up what it knows of the members, and the threads of statements compare with that. So a statement that runs
 * for minutes hears of a disk that fills, or of a member that is added.
 */
#include "engine.h"
#include "inside.h"

#include <limits.h>
#include <pthread.h>
#include <stdio.h>

enum {
	MOST_ADDRESS = 300,
	SMALL = 2048, /* pages for which the reserve of `min_free` is enough */
	STEP = 256    /* pages between two looks at the disks */
};

static atomic_llong most_bytes = LLONG_MAX; /* max_transaction_size */
static atomic_uint most_at_once = UINT32_MAX; /* pages, while a member takes no parts */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct summary {
	char own[MOST_ADDRESS];
	char without_parts[MOST_ADDRESS]; /* one of those that take none, or have not told */
	char stranger[MOST_ADDRESS];      /* one that has not told; empty if there is none */
	char fullest[MOST_ADDRESS];       /* of the others that get the log, the one with the least room */
	long long room;                   /* its bytes */
} members = { .room = LLONG_MAX };

void member_limit_transactions(long long bytes)
{
	atomic_store(&most_bytes, bytes > 0 ? bytes : LLONG_MAX);
}

const char *member_stranger(void)
{
	static _Thread_local char address[MOST_ADDRESS];
	pthread_mutex_lock(&lock);
	memcpy(address, members.stranger, sizeof address);
	pthread_mutex_unlock(&lock);
	return address;
}

static void copy_address(char *to, const char *address)
{
	size_t size = strnlen(address, MOST_ADDRESS - 1);
	memcpy(to, address, size);
	to[size] = '\0';
}

void review_members(void)
{
	const struct raft *r = member_raft();
	const char *without_parts = "", *stranger = "", *fullest = "";
	long long least = LLONG_MAX;
	for (unsigned i = 0; r->state == RAFT_LEADER && i < r->configuration.n; i++) {
		const struct raft_server *member = &r->configuration.servers[i];
		if (member->id == r->id) {
			continue;
		}
		if (!has_feature(member->id, FEATURES_KNOWN)) {
			stranger = member->address;
		} else if (!has_feature(member->id, FEATURE_PARTS)) {
			without_parts = member->address;
		}
		long long room = member->role == RAFT_SPARE && member->id != r->leader_state.promotee_id ? LLONG_MAX : room_of(member->id);
		if (room < least) {
			least = room;
			fullest = member->address;
		}
	}
	without_parts = without_parts[0] != '\0' ? without_parts : stranger;
	pthread_mutex_lock(&lock);
	copy_address(members.own, r->address);
	copy_address(members.without_parts, without_parts);
	copy_address(members.stranger, stranger);
	copy_address(members.fullest, fullest);
	members.room = least;
	atomic_store(&most_at_once, without_parts[0] == '\0' ? UINT32_MAX : largest_entry());
	pthread_mutex_unlock(&lock);
}

bool may_send_parts(void)
{
	review_members();
	return atomic_load(&most_at_once) == UINT32_MAX;
}

static struct summary summary(void)
{
	pthread_mutex_lock(&lock);
	struct summary copy = members;
	pthread_mutex_unlock(&lock);
	return copy;
}

static double in_mib(long long bytes)
{
	return (double)bytes / (1 << 20);
}

static bool fits_message(struct connection *c, uint32_t count)
{
	uint32_t most = atomic_load(&most_at_once);
	if (count <= most) {
		return true;
	}
	struct summary known = summary();
	if (known.without_parts[0] == '\0') { /* it has just told */
		return true;
	}
	refuse(c, SQLITE_FULL, "the transaction is too large: it changes more than the limit of %.0f MB, which applies because member %s %s",
	       in_mib((long long)most * PAGE), known.without_parts,
	       strcmp(known.without_parts, known.stranger) == 0
		       ? "has not reported that it supports chunked transactions: start it with this version of dqlite-python, or remove it"
		       : "does not support chunked transactions: run it with this version of dqlite-python, or remove it");
	return false;
}

static bool fits_disk(struct connection *c, const char *address, long long room, long long bytes, long long needed)
{
	if (needed > room) {
		refuse(c, SQLITE_FULL,
		       "the transaction is too large for the disk of member %s: the %.1f MiB that it has changed so far need %.1f MiB there,"
		       " and %.1f MiB are free above min_free; free up space on that disk",
		       address, in_mib(bytes), in_mib(needed), in_mib(room));
	}
	return needed <= room;
}

/* Until its base has followed, a member has the pages in the log, and those for which the cache has no room once more. */
static bool fits_disks(struct connection *c, long long bytes)
{
	struct member_cache cache;
	member_cache(&cache);
	long long overflow = bytes > (long long)cache.size / 2 ? bytes - (long long)cache.size / 2 : 0;
	long long needed = bytes + overflow + (long long)growth_of_draft(c->view) * PAGE;
	/* This member has written its overflow already. */
	long long written = (long long)cache.overflow < overflow ? (long long)cache.overflow : overflow;
	struct summary known = summary();
	return fits_disk(c, known.own, own_room(needed - written), bytes, needed - written) &&
	       fits_disk(c, known.fullest, known.room, bytes, needed);
}

long long largest_transaction(void)
{
	long long most = atomic_load(&most_bytes), at_once = (long long)atomic_load(&most_at_once) * PAGE;
	return at_once < most ? at_once : most;
}

bool allows_pages(struct connection *c, uint32_t count)
{
	long long bytes = (long long)count * PAGE, most = atomic_load(&most_bytes);
	if (bytes > most) {
		refuse(c, SQLITE_FULL, "the transaction is too large: it has changed %lld bytes so far, and max_transaction_size is %lld;"
		       " raise that option of the members, or change less at a time", bytes, most);
		return false;
	}
	return fits_message(c, count) && (count <= SMALL || count % STEP != 0 || fits_disks(c, bytes));
}
