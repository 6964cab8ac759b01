/* Gives the checksums of all databases at an entry of the log, so that copies can be compared (protocol.md, 2.5).
 *
 * Whoever compares names the same entry to all members, one that none has passed yet. Each pins its versions there, and computes
 * their checksums in the thread for files, a few ms for each request. So commits pay nothing, and the log gets no entry.
 *
 * A member whose copy differs withholds it from clients, readers, backups and other members.
 */
#include "engine.h"
#include "inside.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>

enum {
	MAX_REQUESTS = 16,    /* at a time; another one takes the place of the oldest */
	TIMEOUT_MS = 5000,    /* after which a request that nobody asks about is dropped */
	SLICE_MS = 5,         /* of work for each question */
	REREAD_CHUNKS = 256,  /* that each request reads again, in turn: files can change without this member's doing */
	MAX_ANSWER = 32 << 10 /* bytes of a list of checksums */
};

enum state { UNUSED, WAITING, WORKING, DONE, PASSED };
static const char *const state_names[] = { "passed", "waiting", "working", "done", "passed" };

struct database_sum {
	struct view view; /* pinned until the checksum is complete */
	uint64_t checksum;
};

struct request {
	enum state state;
	long long token;
	uint64_t entry;
	bool rereads_all;
	long long asked_at; /* ms */
	bool is_busy;       /* another thread works on it, without the lock */
	struct database_sum *databases;
	size_t count, done;
	uint32_t chunk;  /* the next one of the database `done` */
	uint64_t chunks; /* that are done, of all databases */
	uint64_t total;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct request requests[MAX_REQUESTS];
static uint64_t first_awaited = UINT64_MAX; /* no request waits for an earlier entry; of the event loop */
static uint64_t next_reread;                /* of the thread for files */
static atomic_bool withholds, awaits_comparison, has_damage;
static atomic_llong requested_scrubs, answered_scrubs;

void member_restrict_copy(int is_withheld, int is_awaited)
{
	atomic_store(&withholds, is_withheld != 0);
	atomic_store(&awaits_comparison, is_awaited != 0);
}

const char *copy_restriction(void)
{
	if (awaits_comparison) {
		return "this member has restarted, and waits for the others to confirm its copy";
	}
	return withholds ? WITHHELD_TEXT : NULL;
}

long long member_requested_scrubs(void)
{
	return requested_scrubs;
}

void member_note_scrub(long long answered, int is_damaged)
{
	has_damage = is_damaged != 0;
	answered_scrubs = answered;
}

bool is_copy_withheld(void)
{
	return atomic_load(&withholds);
}

static void release_databases(struct request *r)
{
	for (size_t i = 0; i < r->count; i++) {
		end_view(&r->databases[i].view);
		release_store(r->databases[i].view.store);
	}
	free(r->databases);
	r->databases = NULL;
	r->count = 0;
}

/* --- in the event loop ---------------------------------------------------------------------------- */

static bool pin_database(const char *name, long long number, void *request)
{
	(void)number;
	struct request *r = request;
	struct database_sum *d = &r->databases[r->count++];
	d->view.store = open_store(name);
	begin_view(&d->view); /* which cannot fail for a new view */
	return false;
}

static void pin_databases(struct request *r)
{
	r->databases = calloc((size_t)held_databases() + 1, sizeof *r->databases);
	r->state = r->databases == NULL ? PASSED : WORKING;
	if (r->databases != NULL) {
		each_database(0, pin_database, r);
	}
}

void pin_for_checksums(uint64_t next_entry)
{
	if (next_entry <= first_awaited) {
		return;
	}
	first_awaited = UINT64_MAX;
	pthread_mutex_lock(&lock);
	for (struct request *r = requests; r < requests + MAX_REQUESTS; r++) {
		if (r->state == WAITING && r->entry < next_entry) {
			pin_databases(r);
		} else if (r->state == WAITING && r->entry < first_awaited) {
			first_awaited = r->entry;
		}
	}
	pthread_mutex_unlock(&lock);
}

void drop_checksums(bool drops_all)
{
	pthread_mutex_lock(&lock);
	for (struct request *r = requests; r < requests + MAX_REQUESTS; r++) {
		if (r->state != UNUSED && !r->is_busy && (drops_all || now_ms() - r->asked_at > TIMEOUT_MS)) {
			release_databases(r);
			r->state = UNUSED;
		}
	}
	pthread_mutex_unlock(&lock);
}

static struct request *find_request(long long token)
{
	for (struct request *r = requests; r < requests + MAX_REQUESTS; r++) {
		if (r->state != UNUSED && r->token == token) {
			r->asked_at = now_ms();
			return r;
		}
	}
	return NULL;
}

/* Only one request is busy at a time. */
static struct request *oldest_request(void)
{
	struct request *oldest = requests[0].is_busy ? &requests[1] : &requests[0];
	for (struct request *r = requests; r < requests + MAX_REQUESTS && oldest->state != UNUSED; r++) {
		oldest = !r->is_busy && (r->state == UNUSED || r->asked_at < oldest->asked_at) ? r : oldest;
	}
	return oldest;
}

/* Begin a request, unless the token has asked for this entry before. */
static void begin_request(long long token, uint64_t entry, bool rereads_all, uint64_t applied)
{
	pthread_mutex_lock(&lock);
	struct request *r = find_request(token);
	if (r == NULL || (r->entry != entry && !r->is_busy)) {
		r = r != NULL ? r : oldest_request();
		release_databases(r);
		*r = (struct request){ .state = entry < applied ? PASSED : WAITING, .token = token, .entry = entry,
				       .rereads_all = rereads_all, .asked_at = now_ms() };
		first_awaited = entry < first_awaited ? entry : first_awaited;
	}
	pthread_mutex_unlock(&lock);
}

/* --- in the thread for files ---------------------------------------------------------------------- */

/* Return 0, or an error number as checksum_of_chunk() does. */
static int add_chunk(struct request *r)
{
	struct database_sum *d = &r->databases[r->done];
	bool rereads = r->rereads_all || (r->chunks >= next_reread && r->chunks < next_reread + REREAD_CHUNKS);
	uint64_t sum;
	int error = checksum_of_chunk(&d->view, r->chunk, rereads, &sum);
	if (error != 0) {
		return error;
	}
	d->checksum += sum;
	r->chunks++;
	if ((uint64_t)++r->chunk * CHUNK_PAGES >= size_of_view(&d->view)) {
		const char *name = d->view.store->name;
		r->total += mix_bits(d->checksum + member_checksum(name, strlen(name)));
		end_view(&d->view);
		r->done++;
		r->chunk = 0;
	}
	return 0;
}

/* Releases the lock meanwhile. Return false with an error in `context` if a file cannot be read. */
static bool compute_some(struct request *r, sqlite3_context *context)
{
	int error = 0;
	r->is_busy = true;
	pthread_mutex_unlock(&lock);
	for (long long until = now_ms() + SLICE_MS; (error == 0 || error == EAGAIN) && r->done < r->count && now_ms() <= until;) {
		error = add_chunk(r);
	}
	bool has_failed = error != 0 && error != EAGAIN && error != ESTALE;
	if (has_failed) {
		char text[512];
		sqlite3_snprintf(sizeof text, text, "the checksums of the pages of database %s cannot be read: %s",
				 r->databases[r->done].view.store->name, strerror(error));
		sqlite3_result_error(context, text, -1);
	}
	pthread_mutex_lock(&lock);
	r->is_busy = false;
	if (has_failed || error == ESTALE) {
		release_databases(r);
		r->state = PASSED;
	} else if (r->done == r->count) {
		next_reread = next_reread + REREAD_CHUNKS < r->chunks ? next_reread + REREAD_CHUNKS : 0;
		r->state = DONE;
	}
	return !has_failed;
}

/* --- the SQL functions ---------------------------------------------------------------------------- */

void request_checksum(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	uint64_t applied = raft_last_applied(member_raft()), entry = (uint64_t)sqlite3_value_int64(values[1]);
	begin_request(sqlite3_value_int64(values[0]), entry, sqlite3_value_int(values[2]) != 0, applied);
	sqlite3_result_int64(context, (sqlite3_int64)applied);
}

void request_scrub(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	long long requested = requested_scrubs += sqlite3_value_int(values[0]) != 0;
	long long answered = answered_scrubs; /* before the damage, which the scrubber stores first */
	sqlite3_result_text(context, sqlite3_mprintf("[%lld,%lld,%d]", requested, answered, (int)has_damage), -1, sqlite3_free);
}

void show_checksum(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	if (is_event_loop()) {
		pin_for_checksums(raft_last_applied(member_raft()) + 1);
	}
	pthread_mutex_lock(&lock);
	struct request *r = find_request(sqlite3_value_int64(values[0]));
	if (r == NULL || r->state != WORKING || (!hands_over(context) && compute_some(r, context))) {
		char *text = sqlite3_mprintf("{\"state\":\"%s\",\"entry\":%llu,\"applied\":%llu,\"checksum\":\"%016llx\"}",
					     state_names[r == NULL ? UNUSED : r->state], r == NULL ? 0ULL : r->entry, applied_index(),
					     r == NULL || r->state != DONE ? 0ULL : r->total);
		sqlite3_result_text(context, text, -1, sqlite3_free);
	}
	pthread_mutex_unlock(&lock);
}

void list_checksums(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	pthread_mutex_lock(&lock);
	struct request *r = find_request(sqlite3_value_int64(values[0]));
	if (r != NULL && r->state == DONE) {
		sqlite3_str *out = sqlite3_str_new(NULL);
		sqlite3_str_appendchar(out, 1, '[');
		for (size_t i = (size_t)sqlite3_value_int64(values[1]); i < r->count && sqlite3_str_length(out) < MAX_ANSWER; i++) {
			sqlite3_str_appendall(out, ",[");
			append_json(out, r->databases[i].view.store->name);
			sqlite3_str_appendf(out, ",\"%016llx\"]", (unsigned long long)r->databases[i].checksum);
		}
		return_array(context, out);
	}
	pthread_mutex_unlock(&lock);
}
