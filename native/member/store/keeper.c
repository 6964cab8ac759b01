/* The store's lock, and the thread that does what nobody should wait for: it writes dirty pages to the overflow, frees the pages
 * of large versions, gives memory and disk back, and loads small databases into the cache.
 */
#include "inside.h"

#include <errno.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>

enum {
	AGAIN_MS = 1000,  /* after which a write that has failed is tried again */
	QUIET_MS = 10000, /* without an eviction, after which a database may be loaded */
	WORTH_TRIMMING = 65536 /* pages, whose records were freed */
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_mutex_t turnstile = PTHREAD_MUTEX_INITIALIZER; /* held by the thread that gets the lock next */
static pthread_cond_t has_work = PTHREAD_COND_INITIALIZER, has_room = PTHREAD_COND_INITIALIZER;
static pthread_cond_t loop_has_lock = PTHREAD_COND_INITIALIZER;
static atomic_bool is_loop_waiting; /* for the lock */
static bool is_running;

static struct page *garbage;
static size_t freed;

static int failure; /* of the last write to the overflow */
static long long failed_at;

/* The database that is being loaded. */
static struct {
	struct store *store;
	uint32_t next;
	uint64_t evictions; /* when that began */
} loading;

static void wait_for_lock(void)
{
	pthread_mutex_lock(&turnstile);
	pthread_mutex_lock(&lock);
	while (is_loop_waiting) {
		pthread_cond_wait(&loop_has_lock, &lock);
	}
	pthread_mutex_unlock(&turnstile);
}

/* The event loop goes before all others. Each reader of a large value takes the lock for each page, and would be in its way. */
void lock_store(void)
{
	if (!is_loop_waiting && pthread_mutex_trylock(&lock) == 0) {
		return;
	}
	if (!is_event_loop()) {
		wait_for_lock();
		return;
	}
	is_loop_waiting = true;
	pthread_mutex_lock(&lock);
	is_loop_waiting = false;
	pthread_cond_signal(&loop_has_lock);
}

/* A mutex is not fair: a thread that unlocks it and locks it again has it back before a waiting one is awake. */
void yield_store(void)
{
	pthread_mutex_unlock(&lock);
	wait_for_lock();
}

void unlock_store(void)
{
	pthread_mutex_unlock(&lock);
}

static void free_some(void)
{
	for (int i = 0; i < AT_ONCE && garbage != NULL; i++, freed++) {
		struct page *p = garbage;
		garbage = p->next;
		free_page(p);
	}
	bool trims = garbage == NULL && freed >= WORTH_TRIMMING;
	freed = trims ? 0 : freed;
	if (trims) {
		unlock_store();
		malloc_trim(0);
		lock_store();
	}
	yield_store();
}

static void load_some(void)
{
	struct store *s = loading.store;
	struct view v = { .store = s, .looks_ahead = true };
	uint32_t number = loading.next, end = number + AT_ONCE;
	uint8_t unused;
	unlock_store();
	int rc = begin_view(&v);
	while (rc == SQLITE_OK && number < end) {
		rc = read_page(&v, number++, PAGE - 1, 1, &unused, MAY_WAIT);
	}
	end_view(&v);
	lock_store();
	loading.next = number;
	if (rc != SQLITE_OK) {
		s->cached_at = rc == SQLITE_IOERR_SHORT_READ ? loading.evictions : NEVER;
		loading.store = NULL;
		if (--s->users == 0) {
			free_store(s);
		}
	}
}

static bool has_failed(void)
{
	return failure != 0 && now_ms() - failed_at < AGAIN_MS;
}

static void *keep(void *unused)
{
	lock_store();
	for (;;) {
		if (garbage != NULL) {
			free_some();
		} else if (has_spare_slots()) {
			return_slots();
		} else if (cache.dirty.count > cache.most / 2 && !has_failed()) {
			failure = spill();
			failed_at = now_ms();
		} else if (has_spare_memory()) {
			return_memory();
		} else if (close_forgotten_files()) {
			continue;
		} else if (loading.store != NULL) {
			load_some();
		} else {
			pthread_cond_broadcast(&has_room);
			pthread_cond_wait(&has_work, &lock);
		}
		pthread_cond_broadcast(&has_room);
	}
	return unused;
}

void wake_keeper(void)
{
	if (!is_running) {
		pthread_t thread;
		sigset_t all, before;
		sigfillset(&all);
		pthread_sigmask(SIG_SETMASK, &all, &before);
		is_running = pthread_create(&thread, NULL, keep, NULL) == 0;
		pthread_sigmask(SIG_SETMASK, &before, NULL);
	}
	pthread_cond_signal(&has_work);
}

int wait_for_room(void)
{
	while (!is_event_loop() && cache.dirty.count > cache.most / 4 * 3) {
		wake_keeper();
		if (!is_running || (garbage == NULL && has_failed())) {
			return is_running ? failure : ENOMEM;
		}
		pthread_cond_wait(&has_room, &lock);
	}
	return 0;
}

void discard(struct page *first, struct page *last, size_t count)
{
	if (count > AT_ONCE) {
		last->next = garbage;
		garbage = first;
		wake_keeper();
		return;
	}
	for (struct page *next; first != NULL; first = next) {
		next = first->next;
		free_page(first);
	}
}

/* Nobody knows whose page was evicted, so any eviction counts for all databases. */
bool is_cached(struct store *s)
{
	lock_store();
	bool is_whole = s->cached_at == cache.evictions;
	bool is_quiet = cache.evictions == 0 || now_ms() - cache.evicted_at > QUIET_MS;
	if (!is_whole && is_quiet && loading.store == NULL && s->newest->size <= cache.most / 8 * 7) {
		s->users++;
		loading.store = s;
		loading.next = 1;
		loading.evictions = cache.evictions;
		wake_keeper();
	}
	unlock_store();
	return is_whole;
}
