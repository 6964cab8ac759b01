/* The record of a concurrent transaction: its statements, their values, what they have generated, and a digest of each answer.
 *
 * A replay makes the same calls as the first run. What the one has appended, the other compares, byte by byte.
 */
#include "inside.h"

#include <sys/random.h>

enum {
	MOST_BYTES = 256 << 10,   /* of a record */
	MOST_OF_ALL = 64 << 20,   /* of all records, with their spare room */
	SHARE_OF_MEMORY = 8,      /* nor do they take more than this part of what all statements may */
	SHARE_FOR_PAGES = 4,      /* pages are kept only within this part of that limit, since records need the room more */
	FIRST_ROOM = 1024
};

bool has_difference(const struct record *record)
{
#ifdef DQLITE_UNCOMPARED_REPLAYS /* to show that the tests notice it */
	(void)record;
	return false;
#else
	return record->differs;
#endif
}

void free_record(struct record *record)
{
	atomic_fetch_sub(&concurrent_counters.record_bytes, (long long)record->room);
	sqlite3_free(record->bytes);
	*record = (struct record){ 0 };
}

static long long memory_limit(void)
{
	return lower(MOST_OF_ALL, memory_for_statements() / SHARE_OF_MEMORY);
}

bool may_record(size_t more)
{
	return atomic_load(&concurrent_counters.record_bytes) + (long long)more <= memory_limit();
}

bool may_keep_pages(size_t bytes)
{
	return atomic_load(&concurrent_counters.record_bytes) + (long long)bytes <= memory_limit() / SHARE_FOR_PAGES;
}

void set_kept_bytes(struct transaction *t, size_t bytes)
{
	atomic_fetch_add(&concurrent_counters.record_bytes, (long long)bytes - (long long)t->kept_bytes);
	t->kept_bytes = bytes;
}

bool is_half_full(const struct record *record)
{
	return record->size > MOST_BYTES / 2;
}

/* SQLite's memory counts as the member's: see statements/memory.c. */
static bool make_room(struct record *record, size_t size)
{
	size_t room = record->room == 0 ? FIRST_ROOM : record->room;
	while (room < record->size + size && room <= MOST_BYTES) {
		room *= 2;
	}
	char *bytes = room <= MOST_BYTES && may_record(room - record->room) ? sqlite3_realloc64(record->bytes, room) : NULL;
	if (bytes != NULL) {
		atomic_fetch_add(&concurrent_counters.record_bytes, (long long)(room - record->room));
		record->bytes = bytes;
		record->room = room;
	}
	return bytes != NULL;
}

static void append(struct connection *c, const void *bytes, size_t size)
{
	struct record *record = &c->replay->transaction.record;
	if (phase_of(c) != IS_RECORDING || size == 0) {
		return;
	}
	if (bytes == NULL || (size > record->room - record->size && !make_room(record, size))) {
		keep_lock(c, TOO_LARGE);
		return;
	}
	memcpy(record->bytes + record->size, bytes, size);
	record->size += size;
}

static void append_or_compare(struct connection *c, const void *bytes, size_t size)
{
	struct record *record = &c->replay->transaction.record;
	if (phase_of(c) != IS_REPLAYING) {
		append(c, bytes, size);
	} else if (!record->differs && size > 0) {
		record->differs = bytes == NULL || size > record->size - record->at || memcmp(record->bytes + record->at, bytes, size) != 0;
		record->at += size;
	}
}

/* The secret keeps clients from finding two answers with one digest. */
static uint64_t secret;

__attribute__((constructor)) static void choose_secret(void)
{
	if (getrandom(&secret, sizeof secret, GRND_NONBLOCK) != sizeof secret) {
		secret = mix_bits((uintptr_t)&secret);
	}
}

static void digest_number(struct record *record, sqlite3_int64 number)
{
	record->digest = mix_bits((record->digest + secret) ^ (uint64_t)number);
}

/* NULL: SQLite has no memory for the value. */
static void digest_bytes(struct record *record, const void *bytes, size_t size)
{
	digest_number(record, (sqlite3_int64)size);
	for (size_t at = 0; bytes != NULL && at < size; at += WORD) {
		sqlite3_int64 word = 0;
		if (size - at >= WORD) { /* a copy of constant size is one instruction */
			memcpy(&word, (const char *)bytes + at, WORD);
		} else {
			memcpy(&word, (const char *)bytes + at, size - at);
		}
		digest_number(record, word);
	}
}

static void digest_text(struct record *record, const char *text)
{
	digest_bytes(record, text, text == NULL ? 0 : strlen(text));
}

void record_statement(struct connection *c, sqlite3_stmt *statement, const char *text)
{
	const struct bound_values *values = &c->run->values;
	size_t count = (size_t)sqlite3_bind_parameter_count(statement);
	struct entry e = {
		.values_size = count == 0 ? 0 : values->size,
		.value_count = count,
		.text_size = strlen(text) + 1,
		.last_key = sqlite3_last_insert_rowid(c->db),
		.time = c->replay->time,
	};
	append(c, &e, sizeof e);
	append(c, values->bytes, e.values_size);
	append(c, values->types, e.value_count);
	append(c, text, e.text_size);
}

void record_value(struct connection *c, char kind, void *value, size_t size)
{
	struct record *record = &c->replay->transaction.record;
	if (!c->replay->is_recorded) {
		return;
	}
	append_or_compare(c, &kind, 1);
	append_or_compare(c, &size, sizeof size);
	if (phase_of(c) == IS_REPLAYING && !record->differs && size <= record->size - record->at) {
		memcpy(value, record->bytes + record->at, size);
	}
	append_or_compare(c, value, size);
}

void record_row(struct connection *c, sqlite3_stmt *statement)
{
	struct record *record = &c->replay->transaction.record;
	for (int i = 0; i < sqlite3_column_count(statement); i++) {
		int type = sqlite3_column_type(statement, i);
		digest_number(record, type);
		if (type == SQLITE_TEXT || type == SQLITE_BLOB) {
			const void *bytes = type == SQLITE_TEXT ? sqlite3_column_text(statement, i) : sqlite3_column_blob(statement, i);
			digest_bytes(record, bytes, (size_t)sqlite3_column_bytes(statement, i));
		} else if (type == SQLITE_FLOAT) {
			digest_bytes(record, &(double){ sqlite3_column_double(statement, i) }, sizeof(double));
		} else {
			digest_number(record, sqlite3_column_int64(statement, i));
		}
	}
}

/* After any error but that of a constraint, the record stays incomplete. */
void record_end(struct connection *c, sqlite3_stmt *statement, int rc)
{
	struct record *record = &c->replay->transaction.record;
	const struct analysis *a = c->replay->analysis;
	digest_number(record, rc);
	digest_text(record, rc == SQLITE_DONE ? "" : sqlite3_errmsg(c->db));
	digest_number(record, sqlite3_stmt_readonly(statement) ? 0 : sqlite3_changes64(c->db));
	digest_number(record, a != NULL && a->hides_last_key ? 0 : sqlite3_last_insert_rowid(c->db));
	for (int i = 0; i < sqlite3_column_count(statement); i++) { /* the schema may change */
		digest_text(record, sqlite3_column_name(statement, i));
	}
	append_or_compare(c, &record->digest, sizeof record->digest);
	append(c, &(uint64_t){ 0 }, -record->size % WORD);
	if (phase_of(c) == IS_RECORDING && c->code == 0 && (rc == SQLITE_DONE || (rc & 0xff) == SQLITE_CONSTRAINT)) {
		((struct entry *)(record->bytes + record->complete))->size = record->size - record->complete;
		record->complete = record->size;
	}
}
