/* Lets the store follow the base, whose thread writes what the log has to the files (dqlite_node/data/checkpoint/apply.py).
 *
 * The base never waits for readers. Before it writes over a page, that is held for the old versions which show it. Afterwards,
 * the places of the pages that the file has now are emptied. Neither changes what a version shows.
 */
#include "inside.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

void leave_file(struct store *s)
{
	forget_filed(s, 0);
	forget_chunk_sums(s);
	forget_files(s);
	free(s->path);
	s->path = NULL;
	s->filed = 0;
}

/* `path` is taken over. The file may be another one with the same name. */
static void use_file(struct store *s, char *path, uint32_t pages)
{
	forget_filed(s, pages);
	forget_files(s);
	free(s->path);
	s->path = path;
	s->filed = pages;
}

int begin_with_file(struct store *s, const char *path, uint32_t pages, const uint8_t *header)
{
	char *own = strdup(path);
	if (own == NULL) {
		return SQLITE_NOMEM;
	}
	lock_store();
	struct version *v = s->confirmed;
	free_tree(v->root, NULL, NULL);
	v->root = NULL;
	v->size = pages;
	memcpy(v->header, header, HEADER);
	s->cached_at = NEVER;
	use_file(s, own, pages);
	unlock_store();
	return SQLITE_OK;
}

static bool shows_file(const struct version *v, uint32_t number)
{
	return number <= v->size && find_page(v->root, number) == NULL && find_page(v->held, number) == NULL;
}

/* The newest of the versions from `v` back that shows the file's page; NULL if none does. */
static struct version *first_to_show(struct version *v, uint32_t number)
{
	while (v != NULL && !shows_file(v, number)) {
		v = v->older;
	}
	return v;
}

/* Take the frame of a page from the file, for the versions from `v` back. */
static int hold_frame(struct store *s, struct version *v, struct frame *f, uint32_t number)
{
	struct page *p = NULL;
	for (; v != NULL; v = first_to_show(v->older, number)) {
		void **place = own_place(&v->held, NULL, number);
		if (place == NULL || (p == NULL && (p = new_page()) == NULL)) {
			return ENOMEM;
		}
		give_to_page(f, p, &cache.dirty);
		*place = p;
		s->moves++;
	}
	return 0;
}

/* Return 0, or the system's error number. */
static int hold(struct store *s, uint32_t number)
{
	int error = 0;
	lock_store();
	while (error == 0 && first_to_show(s->confirmed, number) != NULL && (error = wait_for_room()) == 0) {
		struct version *v = first_to_show(s->confirmed, number);
		struct frame *f = filed_frame(s, number);
		if (v == s->confirmed) {
			error = EPROTO; /* the base is ahead of what this member has applied */
		} else if (v != NULL && f != NULL) {
			error = hold_frame(s, v, f, number);
		} else if (v != NULL) {
			int rc = fetch(s, NULL, number, true);
			error = rc == SQLITE_OK ? 0 : rc == MEMBER_TOO_MANY_FILES ? EMFILE : ENOMEM;
		}
	}
	unlock_store();
	return error;
}

int member_hold_pages(const char *name, const unsigned *numbers, unsigned count, unsigned size)
{
	struct store *s = store_callbacks.open_store(name);
	if (s == NULL) {
		return 0;
	}
	lock_store();
	uint32_t filed = size == 0 ? 0 : s->filed;
	unlock_store();
	int error = 0;
	for (unsigned i = 0; error == 0 && i < count; i++) {
		error = hold(s, numbers[i]);
	}
	for (uint32_t number = size + 1; error == 0 && number <= filed; number++) {
		error = hold(s, number);
	}
	release_store(s);
	return error;
}

static void empty_place(struct version *v, uint32_t number, const struct page *p)
{
	void **place = v == NULL ? NULL : find_place(v->root, number);
	if (place != NULL && *place == p) {
		*place = NULL;
	}
}

/* The file has this page of the confirmed version. Its frame stays in the cache. */
static void leave_to_file(struct store *s, uint32_t number, struct page *p)
{
	for (struct version *v = s->newest; v != NULL; v = v->older) {
		empty_place(v, number, p);
	}
	empty_place(s->draft, number, p);
	forget_chunk_sum(s, number);
	struct frame *outdated = filed_frame(s, number);
	if (outdated != NULL) {
		release_frame(outdated);
	}
	if (p->frame != NULL) {
		give_to_file(p->frame, s, number);
	}
	free_page(p);
	s->moves++;
}

static void settle(struct store *s, uint64_t entry)
{
	for (uint32_t number = 0, count = 1; (number = next_own_page(s->confirmed->root, NULL, number + 1)) != 0; count++) {
		struct page *p = find_page(s->confirmed->root, number);
		if (p->entry <= entry && number <= s->filed && !is_tombstone(s->confirmed->header)) {
			leave_to_file(s, number, p);
		}
		if (count % AT_ONCE == 0) {
			yield_store();
		}
	}
	if (s->draft == NULL && s->newest->older == NULL) {
		prune(&s->newest->root);
	}
}

int member_settle(const char *name, const char *path, unsigned long long entry)
{
	struct stat found;
	char *own = stat(path, &found) == 0 ? strdup(path) : NULL;
	if (own == NULL) {
		return errno;
	}
	struct store *s = store_callbacks.open_store(name);
	if (s == NULL) {
		free(own);
		return 0;
	}
	lock_store();
	use_file(s, own, (uint32_t)(found.st_size / PAGE));
	settle(s, entry);
	unlock_store();
	release_store(s);
	return 0;
}
