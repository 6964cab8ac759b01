/* The version to come of a database: a connection's transaction, or one that the log brings. Its parent is the newest version.
 *
 * A connection can lose its draft at any time, so each function looks whether it still has it.
 */
#include "inside.h"

#include <errno.h>
#include <stdlib.h>

static bool has_draft(const struct store *s, const struct view *writer)
{
	return s->draft != NULL && s->writer == writer;
}

/* SQLite keeps its cache if the counter is the one that it has written. After a commit that was dropped, that must not be. */
void choose_counter(struct store *s)
{
	bool is_new = (int32_t)(s->draft->counter - s->last_counter) > 0;
	s->last_counter = s->draft->counter = is_new ? s->draft->counter : s->last_counter + 1;
}

void drop_draft(struct store *s)
{
	if (s->draft != NULL) {
		if (s->draft->counter != s->newest->counter) {
			choose_counter(s);
		}
		free_tree(s->draft->root, s->newest->root, NULL);
		free(s->draft);
		s->moves++;
	}
	s->draft = NULL;
	s->writer = NULL;
	s->is_committed = false;
}

static int may_begin(struct store *s, struct view *writer)
{
	if (writer == NULL) {
		if (s->writer != NULL) {
			s->writer->is_lost = true;
		}
		drop_draft(s);
		require(s, s->newest == s->confirmed, "commits 1, another leader's entry is applied on the confirmed version");
		return SQLITE_OK;
	}
	if (writer->is_lost || writer->version->is_dropped) {
		return SQLITE_ABORT;
	}
	if (s->draft == NULL && writer->version != s->newest) {
		note_seen(writer, s->newest); /* the error waits for that, so that the next attempt reads it */
		return SQLITE_BUSY_SNAPSHOT;
	}
	return s->draft == NULL ? SQLITE_OK : SQLITE_BUSY;
}

int begin_draft(struct store *s, struct view *writer)
{
	lock_store();
	int rc = may_begin(s, writer);
	if (rc == SQLITE_OK && (s->draft = malloc(sizeof *s->draft)) == NULL) {
		rc = SQLITE_IOERR_NOMEM;
	} else if (rc == SQLITE_OK) {
		*s->draft = (struct version){ .root = s->newest->root, .size = s->newest->size, .counter = s->newest->counter };
		s->draft->older = s->newest;
		memcpy(s->draft->header, s->newest->header, HEADER);
		s->writer = writer;
	}
	unlock_store();
	return rc;
}

/* The draft's own page, which has zeros if it is new; NULL without memory. */
static struct page *own_page(struct store *s, uint32_t number)
{
	void **place = own_place(&s->draft->root, s->newest->root, number);
	if (place == NULL || (*place != NULL && *place != find_page(s->newest->root, number))) {
		return place == NULL ? NULL : *place;
	}
	struct page *p = new_page();
	if (p != NULL) {
		*place = p;
		s->draft->changed++;
	}
	return p;
}

/* Put the parent's page, or NULL, in the place of the draft's. */
static int replace_page(struct store *s, uint32_t number, struct page *other)
{
	struct page *p = find_page(s->draft->root, number);
	void **place = p == other ? NULL : own_place(&s->draft->root, s->newest->root, number);
	if (place == NULL) {
		return p == other ? SQLITE_OK : SQLITE_IOERR_NOMEM;
	}
	if (p != NULL && p != find_page(s->newest->root, number)) {
		free_page(p);
		s->draft->changed--;
	}
	*place = other;
	return SQLITE_OK;
}

/* SQLite leaves some new pages out. They get zeros, since an empty place would show what the file had there earlier. */
static int grow(struct store *s, uint32_t size)
{
	if (size > MOST_PAGES) {
		errno = EFBIG;
		return SQLITE_FULL;
	}
	while (s->draft->size < size && own_page(s, s->draft->size + 1) != NULL) {
		s->draft->size++;
	}
	return s->draft->size < size ? SQLITE_IOERR_NOMEM : SQLITE_OK;
}

int write_page(struct store *s, struct view *writer, uint32_t number, const void *content, uint32_t *changed)
{
	lock_store();
	int error = wait_for_room();
	int rc = !has_draft(s, writer) ? SQLITE_ABORT : error != 0 && writer != NULL ? SQLITE_FULL : grow(s, number);
	if (rc == SQLITE_OK) {
		struct page *p = own_page(s, number);
		require(s, p == NULL || p->entry == NEVER, "store 1, a confirmed page never changes");
		rc = p == NULL ? SQLITE_IOERR_NOMEM : set_content(p, content);
		*changed = s->draft->changed;
	}
	if (rc == SQLITE_OK && number == 1) {
		memcpy(s->draft->header, content, HEADER);
	}
	unlock_store();
	errno = error != 0 ? error : errno;
	return rc;
}

bool revert_page(struct view *writer, uint32_t number)
{
	struct store *s = writer->store;
	lock_store();
	bool is_done = has_draft(s, writer) && number <= s->newest->size && number <= s->draft->size &&
		       replace_page(s, number, find_page(s->newest->root, number)) == SQLITE_OK;
	if (is_done && number == 1) {
		memcpy(s->draft->header, s->newest->header, HEADER);
	}
	unlock_store();
	return is_done;
}

int resize_draft(struct store *s, struct view *writer, uint32_t size)
{
	int rc = SQLITE_OK;
	lock_store();
	for (uint32_t number = size; rc == SQLITE_OK;) {
		rc = has_draft(s, writer) ? grow(s, size) : SQLITE_ABORT;
		number = rc == SQLITE_OK ? next_own_page(s->draft->root, NULL, number + 1) : 0;
		if (number != 0) {
			rc = replace_page(s, number, NULL);
			yield_store();
		} else if (rc == SQLITE_OK) {
			s->draft->size = size;
			rc = SQLITE_DONE;
		}
	}
	unlock_store();
	return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

/* Only the event loop has such drafts. A tombstone names the size 0, and has that one page. */
int resize_by_header(struct store *s)
{
	lock_store();
	uint32_t size = s->draft == NULL ? 0 : get_number(s->draft->header + PAGE_COUNT);
	unlock_store();
	return resize_draft(s, NULL, size == 0 ? 1 : size);
}

int write_tombstone(struct store *s, struct view *writer)
{
	uint8_t first[PAGE];
	uint32_t changed;
	make_first_page(first);
	put_number(first + PAGE_COUNT, 0);
	int rc = resize_draft(s, writer, 1);
	return rc != SQLITE_OK ? rc : write_page(s, writer, 1, first, &changed);
}

void note_counter(struct view *writer, uint32_t counter)
{
	lock_store();
	if (has_draft(writer->store, writer)) {
		writer->store->draft->counter = counter;
	}
	unlock_store();
}

uint32_t changed_pages(struct view *writer)
{
	lock_store();
	uint32_t count = has_draft(writer->store, writer) ? writer->store->draft->changed : 0;
	unlock_store();
	return count;
}

int commit_draft(struct view *writer)
{
	struct store *s = writer->store;
	lock_store();
	bool is_there = has_draft(s, writer);
	if (is_there) {
		s->is_committed = s->draft->changed > 0;
	}
	unlock_store();
	return is_there ? SQLITE_OK : SQLITE_ABORT;
}

void end_draft(struct store *s, struct view *writer)
{
	lock_store();
	if (has_draft(s, writer) && !s->is_committed) {
		drop_draft(s);
	}
	unlock_store();
}

void lose_view(struct view *v)
{
	lock_store();
	v->is_lost = true;
	if (has_draft(v->store, v)) {
		drop_draft(v->store);
	}
	unlock_store();
}

bool has_commit(struct view *v, struct commit *commit)
{
	struct store *s = v->store;
	lock_store();
	bool is_there = has_draft(s, v) && s->is_committed;
	if (is_there) {
		const uint8_t *header = s->draft->header, *before = s->newest->header;
		commit->pages = s->draft->changed;
		commit->changes_header =
			is_tombstone(header) || memcmp(header + SCHEMA_COOKIE, before + SCHEMA_COOKIE, VALID_FOR - SCHEMA_COOKIE) != 0;
	}
	unlock_store();
	return is_there;
}

struct version *publish(struct view *writer, uint64_t *serial)
{
	struct store *s = writer->store;
	lock_store();
	struct version *v = has_draft(s, writer) ? link_draft(s) : NULL;
	if (v != NULL) {
		*serial = v->serial;
		v->pins++;
		note_seen(writer, v);
		if (writer->version != NULL) { /* a statement still reads, and goes on with what it has written */
			v->pins++;
			unpin(s, writer->version);
			writer->version = v;
		}
	}
	unlock_store();
	return v;
}
