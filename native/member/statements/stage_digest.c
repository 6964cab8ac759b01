/* stage_digest(directions, order, values...): an aggregate that compares an index with its table in two scans.
 *
 * It sums up a hash of each row, so the order of the rows does not change it. `directions` is a text with 1 for each descending
 * value, and 0 for the others. The last value is the rowid. It fails unless the rows are as `order` says.
 */
#include "stage.h"

/* The values of a row, written so that memcmp() orders rows as SQLite does with the collation BINARY. */
struct key {
	uint8_t *bytes;
	size_t size, room;
};

struct digest {
	uint64_t sum;
	struct key key, previous;
};

enum order { UNORDERED, ORDERED, UNIQUE };
enum { FIRST_VALUE = 2, NUMBER_SIZE = 17 };

static uint8_t *put_ordered(uint8_t *at, uint64_t number)
{
	put_number(at, (uint32_t)(number >> 32));
	put_number(at + 4, (uint32_t)number);
	return at + 8;
}

/* The nearest double, and then what an integer differs from that. */
static uint8_t *put_numeric(uint8_t *at, sqlite3_value *value, bool is_integer)
{
	static const uint64_t sign = 1ULL << 63;
	double real = sqlite3_value_double(value) + 0.0; /* which makes -0.0 the same as 0.0 */
	uint64_t bits, rest = 0;
	memcpy(&bits, &real, sizeof bits);
	if (is_integer) {
		rest = (uint64_t)sqlite3_value_int64(value) - (real >= (double)sign ? sign : (uint64_t)(int64_t)real);
	}
	return put_ordered(put_ordered(at, (bits & sign) != 0 ? ~bits : bits | sign), rest ^ sign);
}

/* Two zeros end it, so each zero within is followed by a one. */
static uint8_t *put_bytes(uint8_t *at, const uint8_t *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) {
		if ((*at++ = bytes[i]) == 0) {
			*at++ = 1;
		}
	}
	*at++ = 0;
	*at++ = 0;
	return at;
}

/* False if memory is short. */
static bool append_value(struct key *key, sqlite3_value *value, int type, bool descends)
{
	bool has_bytes = type == SQLITE_TEXT || type == SQLITE_BLOB;
	const uint8_t *bytes = has_bytes ? sqlite3_value_blob(value) : NULL;
	size_t size = bytes != NULL ? (size_t)sqlite3_value_bytes(value) : 0, needed = key->size + 2 * size + NUMBER_SIZE;
	if (needed > key->room) {
		uint8_t *more = sqlite3_realloc64(key->bytes, needed);
		if (more == NULL) {
			return false;
		}
		key->bytes = more;
		key->room = needed;
	}
	uint8_t *start = key->bytes + key->size, *end = start;
	*end++ = type == SQLITE_NULL ? 0 : has_bytes ? (uint8_t)type : SQLITE_INTEGER;
	if (type != SQLITE_NULL) {
		end = has_bytes ? put_bytes(end, bytes, size) : put_numeric(end, value, type == SQLITE_INTEGER);
	}
	key->size += (size_t)(end - start);
	for (; descends && start < end; start++) {
		*start = (uint8_t)~*start;
	}
	return true;
}

static uint64_t hash_of(const struct key *key)
{
	uint64_t hash = key->size;
	for (size_t at = 0; at < key->size; at += sizeof hash) {
		uint64_t word = 0;
		memcpy(&word, key->bytes + at, key->size - at < sizeof word ? key->size - at : sizeof word);
		hash = mix_bits(hash ^ word);
	}
	return hash;
}

/* No key begins with another one, so the shorter one's bytes decide. In a unique index, they have to do so before the rowid. */
static bool follows(const struct key *key, const struct key *previous, bool is_unique)
{
	size_t size = key->size - (is_unique ? NUMBER_SIZE : 0);
	return previous->size == 0 || memcmp(previous->bytes, key->bytes, size < previous->size ? size : previous->size) < 0;
}

static void add_row(sqlite3_context *context, int count, sqlite3_value **values)
{
	struct digest *d = sqlite3_aggregate_context(context, sizeof *d);
	const unsigned char *directions = count > FIRST_VALUE ? sqlite3_value_text(values[0]) : NULL;
	if (d == NULL || directions == NULL || sqlite3_value_bytes(values[0]) != count - FIRST_VALUE) {
		sqlite3_result_error(context, "its entries cannot be compared", -1);
		return;
	}
	struct key spare = d->previous;
	d->previous = d->key;
	d->key = (struct key){ spare.bytes, 0, spare.room };
	int order = sqlite3_value_int(values[1]);
	for (int i = FIRST_VALUE; i < count; i++) {
		int type = sqlite3_value_type(values[i]);
		order = order == UNIQUE && type == SQLITE_NULL ? ORDERED : order;
		if (!append_value(&d->key, values[i], type, directions[i - FIRST_VALUE] == '1')) {
			sqlite3_result_error_nomem(context);
			return;
		}
	}
	d->sum += hash_of(&d->key);
	if (order != UNORDERED && !follows(&d->key, &d->previous, order == UNIQUE && d->key.size > NUMBER_SIZE)) {
		sqlite3_result_error(context, order == UNIQUE ? "its entries are out of order, or not unique" : "its entries are out of order", -1);
		sqlite3_result_error_code(context, SQLITE_CORRUPT);
	}
}

static void give_sum(sqlite3_context *context)
{
	struct digest *d = sqlite3_aggregate_context(context, 0);
	sqlite3_result_int64(context, d == NULL ? 0 : (sqlite3_int64)d->sum);
	if (d != NULL) {
		sqlite3_free(d->key.bytes);
		sqlite3_free(d->previous.bytes);
	}
}

int add_digest(sqlite3 *db)
{
	return sqlite3_create_function(db, "stage_digest", -1, SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL, NULL, add_row, give_sum);
}
