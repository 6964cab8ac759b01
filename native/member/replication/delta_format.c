/* Encodes an entry as the blocks in which its pages differ from their old versions, and decodes that (protocol.md, 7.4). */
#include "delta_format.h"

/* It is followed by the entry's head, by a `page_change` and the changed blocks for each page, and by the entry's tail. */
struct delta_header {
	uint32_t checksum; /* of the whole entry */
	uint32_t head;     /* bytes before the pages */
	uint32_t pages;
	uint32_t tail;     /* bytes after them */
};

static const char zero_page[PAGE];

static const char *find_old_page(uint64_t index, struct page_reference old, page_finder *find_page)
{
	if (old.distance == 0) {
		return zero_page;
	}
	return old.distance < index ? find_page(index - old.distance, old.offset) : NULL;
}

static uint64_t bit_of(unsigned block)
{
	return (uint64_t)1 << block;
}

/* --- encoding ------------------------------------------------------------------------------------- */

struct output {
	char *next;
	size_t left;
	bool has_overflowed;
};

static void put(struct output *output, const void *bytes, size_t size)
{
	if (size > output->left) {
		output->has_overflowed = true;
		return;
	}
	memcpy(output->next, bytes, size);
	output->next += size;
	output->left -= size;
}

static void encode_page(struct output *output, const char *page, struct page_change change)
{
	for (unsigned block = 0; change.old.distance == 0 && block < BLOCKS; block++) {
		if (memcmp(page + block * BLOCK, zero_page, BLOCK) != 0) {
			change.blocks |= bit_of(block);
		}
	}

	put(output, &change, sizeof change);
	for (unsigned block = 0; block < BLOCKS; block++) {
		if (change.blocks & bit_of(block)) {
			put(output, page + block * BLOCK, BLOCK);
		}
	}
}

size_t encode_delta(const struct delta_source *entry, char *out)
{
	struct output output = { .next = out, .left = entry->size };
	struct delta_header header = {
		.checksum = member_checksum(entry->bytes, entry->size),
		.head = entry->head,
		.pages = entry->pages,
		.tail = entry->size - entry->head - entry->pages * PAGE,
	};
	put(&output, &header, sizeof header);
	put(&output, entry->bytes, header.head);

	const char *next = entry->bytes + header.head;
	for (uint32_t i = 0; i < header.pages; i++, next += PAGE) {
		encode_page(&output, next, entry->changes[i]);
	}

	put(&output, next, header.tail);
	return output.has_overflowed ? 0 : entry->size - output.left;
}

/* --- decoding ------------------------------------------------------------------------------------- */

struct input {
	const char *next;
	size_t left;
};

static bool take(struct input *input, void *bytes, size_t size)
{
	if (size > input->left) {
		return false;
	}
	memcpy(bytes, input->next, size);
	input->next += size;
	input->left -= size;
	return true;
}

size_t decoded_size(const char *delta, size_t size)
{
	struct input input = { delta, size };
	struct delta_header header;
	if (!take(&input, &header, sizeof header)) {
		return 0;
	}
	uint64_t total = (uint64_t)header.pages * PAGE + header.head + header.tail;
	return total <= MAX_DELTA_ENTRY ? total : 0;
}

static bool decode_page(struct input *input, uint64_t index, page_finder *find_page, char *page)
{
	struct page_change change;
	if (!take(input, &change, sizeof change)) {
		return false;
	}
	const char *old_page = find_old_page(index, change.old, find_page);
	if (old_page == NULL) {
		return false;
	}

	memcpy(page, old_page, PAGE);
	for (unsigned block = 0; block < BLOCKS; block++) {
		if ((change.blocks & bit_of(block)) && !take(input, page + block * BLOCK, BLOCK)) {
			return false;
		}
	}
	return true;
}

bool decode_delta(const char *delta, size_t size, uint64_t index, page_finder *find_page, char *out)
{
	struct input input = { delta, size };
	struct delta_header header;
	size_t total = decoded_size(delta, size);
	if (total == 0 || !take(&input, &header, sizeof header) || !take(&input, out, header.head)) {
		return false;
	}

	char *next = out + header.head;
	for (uint32_t i = 0; i < header.pages; i++, next += PAGE) {
		if (!decode_page(&input, index, find_page, next)) {
			return false;
		}
	}

	if (!take(&input, next, header.tail) || input.left != 0) {
		return false;
	}
	return member_checksum(out, total) == header.checksum;
}
