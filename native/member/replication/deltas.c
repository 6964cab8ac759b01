/* Sends followers only the changed blocks of pages, and rebuilds entries from such deltas (protocol.md, 7.4).
 *
 * A delta refers to old versions of its pages in the end of the log, which both sides have in memory. Raft makes these equal: if two
 * logs have an entry with the same index and term, they agree up to there. Deltas exist only on the wire; logs have whole entries.
 *
 * All but the counters belongs to the thread of the event loop.
 */
#include "commits.h"
#include "delta_format.h"

enum {
	/* A type of message. Plain libdqlite members close the connection at it, so they never store a delta as an entry,
	 * even if it was queued for a member that they have replaced.
	 */
	APPEND_DELTA = 0x4003,
	DELTA_HEADER = 8 * WORD, /* bytes: the header of an AppendEntries with one entry */
	DELTA_ENTRY = 0xff,      /* the type of a received entry until it is rebuilt */
	MAX_PAGES = MAX_DELTA_ENTRY / PAGE,
	WINDOW_UNIT = 256 << 10, /* bytes; a window is this, shifted left by its code */
	SLOTS = 1 << 15          /* four times the pages of the largest window */
};

static atomic_ullong sent_bytes, sent_deltas, rebuilds, failed_rebuilds;

void count_sent_bytes(unsigned long long id)
{
	struct follower *follower = follower_of(id);
	atomic_fetch_add(&sent_bytes, follower->uncounted_bytes);
	follower->uncounted_bytes = 0;
}

void describe_replication(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	char *text = sqlite3_mprintf("{\"sent_bytes\":%llu,\"sent_deltas\":%llu,\"rebuilds\":%llu,\"failed_rebuilds\":%llu,"
				     "\"max_pipelined_entries\":%u}",
				     atomic_load(&sent_bytes), atomic_load(&sent_deltas), atomic_load(&rebuilds),
				     atomic_load(&failed_rebuilds), max_pipelined_entries());
	sqlite3_result_text(context, text, -1, sqlite3_free);
}

static const char *find_in_log(uint64_t index, uint32_t offset)
{
	const struct raft_entry *entry = logGet(member_raft()->log, index);
	if (entry == NULL || (uint64_t)offset + PAGE > entry->buf.len) {
		return NULL;
	}
	return (const char *)entry->buf.base + offset;
}

/* --- where the leader's log has each page --------------------------------------------------------- */

/* This is only a hint, since the encoder compares with the bytes that are really there. So it may outlast a replaced entry. */
struct location {
	raft_index index;  /* of the entry; 0: none */
	uint64_t position; /* of the entry's end */
	uint32_t offset;   /* of the page in the entry */
	uint32_t key;      /* a hash of the database and the page's number */
};

static struct location locations[SLOTS];

/* The last entry whose pages are in `locations`. */
static struct {
	raft_term leader_term;
	raft_index index;
	uint64_t position;                    /* bytes of all scanned entries, counted as base.c does when it compacts the log */
	struct location old_pages[MAX_PAGES]; /* where its pages were before */
} scanned;

static void scan_entry(raft_index index, const struct raft_entry *entry)
{
	scanned.index = index;
	scanned.position += memory_of_entries(entry, 1);
	struct frames_entry frames;
	if (entry->type != RAFT_COMMAND || !read_entry(&entry->buf, &frames)) {
		return;
	}

	uint32_t database = member_checksum(frames.name, strlen(frames.name));
	uint32_t head = (uint32_t)(frames.pages - (char *)entry->buf.base);
	for (uint32_t i = 0; i < frames.count; i++) {
		uint32_t key = database + number_in(&frames, i);
		struct location *slot = &locations[key % SLOTS];
		if (i < MAX_PAGES) {
			scanned.old_pages[i] = slot->key == key ? *slot : (struct location){ 0 };
		}
		*slot = (struct location){ index, scanned.position, head + i * PAGE, key };
	}
}

static void scan_new_entries(struct raft *r)
{
	raft_index first = raft_last_index(r) + 1 - logNumEntries(r->log); /* in memory */
	/* Within a term, a leader's log only grows. Between its terms, another leader may have replaced entries. */
	if (scanned.leader_term == r->current_term && scanned.index >= first) {
		first = scanned.index + 1;
	}
	scanned.leader_term = r->current_term;
	for (raft_index index = first; index <= raft_last_index(r); index++) {
		scan_entry(index, logGet(r->log, index));
	}
}

/* --- the leader ----------------------------------------------------------------------------------- */

void note_window_code(unsigned long long id, unsigned code)
{
	follower_of(id)->delta_window = code == 0 ? 0 : (size_t)WINDOW_UNIT << code;
}

/* Refer to the old version of a page of the newest entry if the follower has it in memory, and otherwise to zeros. */
static struct page_reference choose_reference(const struct follower *follower, const struct location *old)
{
	bool is_received = old->index > follower->pipelined_after && old->index < scanned.index;
	bool is_kept = scanned.position - old->position < follower->delta_window;
	if (!is_received || !is_kept) {
		return (struct page_reference){ 0, 0 };
	}
	return (struct page_reference){ (uint32_t)(scanned.index - old->index), old->offset };
}

/* Encode the newest entry of the log for a follower. Return the size of the delta; 0 if the entry has to go whole. */
static size_t encode_newest(const struct follower *follower, const struct raft_entry *entry, char *out)
{
	struct frames_entry frames;
	if (entry->type != RAFT_COMMAND || entry->buf.len > MAX_DELTA_ENTRY || !read_entry(&entry->buf, &frames)) {
		return 0;
	}
	if (is_of_large(&entry->buf)) { /* its pages are mostly new, so comparing them would only take time */
		return 0;
	}

	scan_new_entries(member_raft());
	struct page_reference references[MAX_PAGES];
	for (uint32_t i = 0; i < frames.count; i++) {
		references[i] = choose_reference(follower, &scanned.old_pages[i]);
	}
	struct delta_source source = {
		.index = scanned.index,
		.bytes = entry->buf.base,
		.size = (uint32_t)entry->buf.len,
		.head = (uint32_t)(frames.pages - (char *)entry->buf.base),
		.pages = frames.count,
		.references = references,
	};
	return encode_delta(&source, find_in_log, out);
}

/* Turn an encoded AppendEntries into a delta's message. libdqlite frees only the first part, so the delta is appended to that. */
static void replace_entry(uv_buf_t *parts, unsigned *count, const char *delta, uint32_t size)
{
	char *joined = raft_realloc(parts[0].base, parts[0].len + size);
	if (joined == NULL) { /* the entry goes whole */
		return;
	}
	char *payload = joined + parts[0].len;
	char *entry_size = payload - WORD - sizeof size; /* before the header's last word */
	memcpy(joined, &(uint64_t){ APPEND_DELTA }, WORD);
	memcpy(entry_size, &size, sizeof size);
	memcpy(payload, delta, size);
	parts[0] = uv_buf_init(joined, (unsigned)parts[0].len + size);
	*count = 1;
	atomic_fetch_add(&sent_deltas, 1);
}

static bool is_pipelined(struct raft *r, raft_id id)
{
	unsigned i = configurationIndexOf(&r->configuration, id);
	return raft_state(r) == RAFT_LEADER && i < r->configuration.n && progressState(r, i) == PROGRESS__PIPELINE;
}

void shrink_to_delta(const struct raft_message *message, uv_buf_t *parts, unsigned *count)
{
	static char delta[MAX_DELTA_ENTRY];
	struct raft *r = member_raft();
	struct follower *follower = follower_of(message->server_id);
	if (!is_pipelined(r, follower->id)) {
		/* It may have restarted, copied files, or failed to rebuild an entry: rely on nothing that it has got so far. */
		follower->pipelined_after = raft_last_index(r);
		return;
	}

	const struct raft_append_entries *append = &message->append_entries;
	bool has_only_newest = append->n_entries == 1 && append->prev_log_index + 1 == raft_last_index(r);
	if (follower->delta_window == 0 || !has_only_newest) {
		return;
	}
	size_t size = encode_newest(follower, &append->entries[0], delta);
	if (size != 0) {
		replace_entry(parts, count, delta, (uint32_t)size);
	}
}

/* --- the follower --------------------------------------------------------------------------------- */

unsigned own_window_code(void)
{
	unsigned code = MAX_WINDOW_CODE;
	while (code > 0 && (size_t)WINDOW_UNIT << code > log_in_memory()) {
		code--;
	}
	return code;
}

int decode_message(uint16_t type, const uv_buf_t *header, struct raft_message *message, size_t *payload_size)
{
	if (type != APPEND_DELTA || header->len != DELTA_HEADER) {
		return uvDecodeMessage(type, header, message, payload_size);
	}
	int rc = uvDecodeMessage(RAFT_IO_APPEND_ENTRIES, header, message, payload_size);
	if (rc == 0 && message->append_entries.n_entries == 1) {
		message->append_entries.entries[0].type = DELTA_ENTRY;
	}
	return rc;
}

static bool rebuild(struct raft_entry *entry, raft_index index)
{
	size_t size = decoded_size(entry->buf.base, entry->buf.len);
	char *whole = size == 0 ? NULL : raft_malloc(size);
	if (whole == NULL || !decode_delta(entry->buf.base, entry->buf.len, index, find_in_log, whole)) {
		raft_free(whole);
		atomic_fetch_add(&failed_rebuilds, 1);
		return false;
	}
	raft_free(entry->batch);
	entry->batch = whole;
	entry->buf = (struct raft_buffer){ whole, size };
	entry->type = RAFT_COMMAND;
	atomic_fetch_add(&rebuilds, 1);
	return true;
}

void expand_delta(struct raft *r, struct raft_append_entries *message)
{
	struct raft_entry *entry = message->entries;
	if (message->n_entries != 1 || entry->type != DELTA_ENTRY) {
		return;
	}
	raft_index previous = message->prev_log_index;
	bool logs_match = previous == 0 || logTermOf(r->log, previous) == message->prev_log_term;
	if (logs_match && rebuild(entry, previous + 1)) {
		return;
	}

	/* Make it the heartbeat that would follow if this message had been lost. Raft rejects that, so the leader probes, and sends
	 * the entry whole.
	 */
	raft_free(entry->batch);
	message->prev_log_index = previous + 1;
	message->prev_log_term = entry->term;
	message->n_entries = 0;
}
