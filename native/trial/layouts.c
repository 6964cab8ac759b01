/* Compares the structures that native/member declares with those of a libdqlite, as its own functions fill them.
 *
 * Exits with status 1 at the first one that differs, and names it. native_engine.py builds and runs it for a version that
 * is not tested yet.
 */
#define _GNU_SOURCE /* memmem */
#include "../member/mends/buffer.c"

#include <dqlite.h>
#include <stdio.h>
#include <uv.h>

struct config;
int config__init(struct config *config, dqlite_node_id id, const char *address, const char *directory);
int fsm__init(struct raft_fsm *fsm, struct config *config, struct registry *registry);
int VfsInit(struct sqlite3_vfs *vfs, const void *config);
int VfsPoll(sqlite3 *conn, struct vfsTransaction *transaction);
void registry__init(struct registry *r, struct config *config);
void gateway__init(struct gateway *g, struct config *config, struct registry *registry, struct raft *raft);
void raft_configuration_init(struct raft_configuration *c);
int raft_configuration_add(struct raft_configuration *c, unsigned long long id, const char *address, int role);

enum { ROOM = 8192, UNTOUCHED = 0xa5, PREAMBLE = 16, WORD = 8, CLIENT = 1 /* a request */ };

static void expect(bool is_same, const char *what)
{
	if (!is_same) {
		printf("%s differs\n", what);
		exit(1);
	}
}

/* Memory for a structure of libdqlite, which may be larger than ours. */
static void *make_room(void)
{
	return memset(aligned_alloc(64, ROOM), UNTOUCHED, ROOM);
}

/* Bytes up to the last one that libdqlite has written. */
static size_t filled(const void *room)
{
	size_t size = ROOM;
	while (size > 0 && ((const unsigned char *)room)[size - 1] == UNTOUCHED) {
		size--;
	}
	return size;
}

static void compare_buffer(void)
{
	struct buffer *b = make_room();
	buffer__init(b);
	expect(filled(b) == sizeof *b && b->page_size == (unsigned)sysconf(_SC_PAGESIZE) && b->n_pages == 1 &&
		       b->offset == 0 && buffer__advance(b, WORD) == b->data && b->offset == WORD,
	       "struct buffer");
}

static void compare_requests(void)
{
	static const char body[] = "name\0\0\0\0\7\0\0\0\0\0\0\0vfs\0\0\0\0";
	struct cursor cursor = { body, sizeof body };
	struct request_open *open = make_room();
	expect(request_open__decode(&cursor, open) == 0 && filled(open) == sizeof *open && open->filename == body &&
		       open->flags == 7 && open->vfs == body + 2 * WORD,
	       "struct request_open");
	expect(cursor.next == body + sizeof body && cursor.left == 0, "struct cursor");

	cursor = (struct cursor){ body + WORD, WORD };
	struct request_describe *describe = make_room();
	expect(request_describe__decode(&cursor, describe) == 0 && filled(describe) == sizeof *describe &&
		       describe->format == 7,
	       "struct request_describe");

	static const char two_values[] = "\2\1\1\0\0\0\0";
	cursor = (struct cursor){ two_values, sizeof two_values };
	struct tuple_decoder *decoder = make_room();
	expect(tuple_decoder__init(decoder, 0, TUPLE_PARAMS, &cursor) == 0 && filled(decoder) == sizeof *decoder &&
		       decoder->count == 2 && decoder->cursor == &cursor && decoder->form == TUPLE_PARAMS &&
		       decoder->next == 0 && tuple_decoder__remaining(decoder) == 2,
	       "struct tuple_decoder");
}

static struct buffer *response;
static bool was_answered;

static void check_answer(struct handle *request, int status, uint8_t type, uint8_t schema)
{
	(void)type, (void)schema;
	was_answered = status == 0 && request->type == CLIENT && request->schema == 0 && request->buffer == response &&
		       request->cursor.left == 0 && response->offset == WORD;
}

static void compare_client(struct config *config, struct registry *registry, struct raft *raft)
{
	struct gateway *g = make_room();
	gateway__init(g, config, registry, raft);
	expect(g->config == config && g->registry == registry && g->raft == raft, "struct gateway");

	static const char number[WORD];
	struct handle *request = make_room();
	response = make_room();
	buffer__init(response);
	request->cursor = (struct cursor){ number, sizeof number };
	expect(gateway__handle(g, request, CLIENT, 0, response, check_answer) == 0 && was_answered, "struct handle");
}

static void compare_database(struct registry *registry, struct raft *raft)
{
	struct db *db = NULL;
	struct leader *l = make_room();
	registry__get_or_create(registry, "trial", &db);
	int rc = leader__init(l, db, raft);
	/* Only a function that libdqlite calls at the end follows the fields that we use. */
	expect(rc == 0 && filled(l) == sizeof *l + sizeof(void (*)(void)) && l->data == NULL && l->db == db &&
		       l->raft == raft && l->exec == NULL && l->queue[0] == (void *)l->queue && l->pending == 0,
	       "struct leader");
	expect(strcmp(db->name, "trial") == 0 && db->leaders == 1 && db->writer == NULL &&
		       db->waiting[0] == (void *)db->waiting && db->waiting[1] == (void *)db->waiting,
	       "struct db");
	struct link *link = registry->databases.next;
	expect(registry->config == db->config && registry->count == 1 && registry->databases.before == link &&
		       link->next == &registry->databases && link->before == link->next,
	       "struct registry");
	const struct vfs_files *files = db->vfs->pAppData;
	expect(files->count == 1 && strcmp(files->databases[0]->name, "trial") == 0, "struct vfs_files");
	struct vfsTransaction *transaction = make_room();
	struct vfsSnapshot *snapshot = make_room();
	rc = sqlite3_exec(l->conn, "CREATE TABLE t (a)", NULL, NULL, NULL);
	expect(rc == SQLITE_OK && VfsPoll(l->conn, transaction) == 0 && filled(transaction) == sizeof *transaction &&
		       transaction->count == 2 && transaction->numbers[0] == 1 &&
		       strcmp(transaction->pages[0], "SQLite format 3") == 0,
	       "struct vfsTransaction");
	expect(VfsApply(l->conn, transaction) == 0 &&
		       VfsAcquireSnapshot(l->conn, snapshot) == 0 && filled(snapshot) == sizeof *snapshot &&
		       snapshot->count == 2 && snapshot->size == 4096 &&
		       strcmp(snapshot->pages[0], "SQLite format 3") == 0,
	       "struct vfsSnapshot");
}

static void compare_state_machine(struct config *config, struct registry *registry)
{
	struct raft_fsm *fsm = make_room();
	int rc = fsm__init(fsm, config, registry);
	expect(rc == 0 && filled(fsm) == sizeof *fsm && fsm->version == 2 && fsm->data != NULL && fsm->apply != NULL,
	       "struct raft_fsm");
}

static void compare_members(void)
{
	struct raft_configuration *c = make_room();
	raft_configuration_init(c);
	bool is_filled = raft_configuration_add(c, 7, "one", RAFT_VOTER) == 0 &&
			 raft_configuration_add(c, 8, "two", RAFT_VOTER + 1) == 0;
	expect(is_filled && c->n == 2 && c->servers[0].id == 7 && strcmp(c->servers[0].address, "one") == 0 &&
		       c->servers[0].role == RAFT_VOTER && c->servers[1].id == 8 &&
		       strcmp(c->servers[1].address, "two") == 0 && c->servers[1].role == RAFT_VOTER + 1 &&
		       configurationVoterCount(c) == 1,
	       "struct raft_configuration");
}

/* Encode a message; return its header with `size` bytes after the preamble, or NULL if it has another size. */
static uint64_t *encode(const struct raft_message *message, size_t size)
{
	uv_buf_t *parts;
	unsigned count;
	bool is_same = uvEncodeMessage(message, &parts, &count) == 0 && parts[0].len == PREAMBLE + size;
	return is_same ? (uint64_t *)(void *)(parts[0].base + PREAMBLE) : NULL;
}

/* The last word of both headers takes a mark (freshness.c), which libdqlite must neither need nor mind. */
static void compare_messages(void)
{
	size_t rest;
	struct raft_message *got = make_room();
	struct raft_message result = { .type = APPEND_ENTRIES_RESULT, .result = { 0, 1, 2, 3, 4 } };
	uint64_t *words = encode(&result, 4 * WORD);
	bool is_same = words != NULL && words[0] == 1 && words[1] == 2 && words[2] == 3 && words[3] == 4;
	if (is_same) {
		words[3] = UINT64_MAX;
		uv_buf_t header = uv_buf_init((char *)words, 4 * WORD);
		is_same = uvDecodeMessage(APPEND_ENTRIES_RESULT, &header, got, &rest) == 0 && got->result.term == 1 &&
			  got->result.rejected == 2 && got->result.last == 3 && got->result.features == UINT64_MAX;
	}
	expect(is_same, "struct raft_append_entries_result");

	struct raft_message append = { .type = APPEND_ENTRIES, .append = { 0, 1, 2, 3, 4, NULL, 0 } };
	words = encode(&append, 6 * WORD);
	is_same = words != NULL && words[0] == 1 && words[1] == 2 && words[2] == 3 && words[3] == 4 && words[4] == 0;
	if (is_same) {
		words[5] = UINT64_MAX;
		uv_buf_t header = uv_buf_init((char *)words, 6 * WORD);
		is_same = uvDecodeMessage(APPEND_ENTRIES, &header, got, &rest) == 0 && got->append.term == 1 &&
			  got->append.previous_index == 2 && got->append.previous_term == 3 &&
			  got->append.committed == 4 && got->append.entries == NULL && got->append.count == 0;
	}
	expect(is_same, "struct raft_append_entries");
}

static void compare_entries(void)
{
	char first[WORD], second[2 * WORD];
	struct raft_entry entries[] = { { .term = 5, .type = 1, .content = { first, sizeof first } },
					{ .term = 6, .type = 2, .content = { second, sizeof second } } };
	struct raft_message message = { .type = APPEND_ENTRIES, .append = { 0, 6, 2, 3, 4, entries, 2 } };
	uv_buf_t *parts;
	unsigned count;
	uint64_t words[2];
	bool is_same = uvEncodeMessage(&message, &parts, &count) == 0 && count == 3 && parts[1].base == first &&
		       parts[1].len == sizeof first && parts[2].base == second && parts[2].len == sizeof second;
	if (is_same) {
		memcpy(words, parts[0].base + PREAMBLE + 5 * WORD, sizeof words);
		is_same = words[0] == 5 && (words[1] & 0xff) == 1;
	}
	expect(is_same, "struct raft_entry");
}

int main(void)
{
	struct config *config = make_room();
	struct registry *registry = make_room();
	struct raft *raft = make_room();
	struct sqlite3_vfs vfs;
	compare_buffer();
	compare_requests();
	compare_members();
	compare_messages();
	compare_entries();
	config__init(config, 1, "127.0.0.1:9001", "");
	void *name = memmem(config, ROOM, "dqlite-", 7); /* the configuration of its file system begins with that */
	expect(name != NULL && VfsInit(&vfs, name) == 0 && sqlite3_vfs_register(&vfs, 0) == 0, "struct config");
	registry__init(registry, config);
	compare_client(config, registry, raft);
	compare_database(registry, raft);
	compare_state_machine(config, registry);
	return 0;
}
