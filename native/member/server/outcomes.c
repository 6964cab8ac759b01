/* Answers ENROL and OUTCOME, and makes the receipts of numbered requests (protocol.md, 2.10; replication/README.md). */
#include "common/wire.h"
#include "engine.h"
#include "server.h"

#include <sys/socket.h>

enum { NUMBERED = 0x8000, SERIAL_BITS = 0x7fff }; /* in the spare field of a request's header */

/* --- numbered requests ---------------------------------------------------------------------------- */

bool accepts_number(struct gateway *g, const struct handle *request, int type, struct buffer *out)
{
	if (g->leader == NULL) { /* without a database, nothing runs */
		return true;
	}
	struct client_state *client = &connection_of(g->leader->conn)->commit->client;
	unsigned number = ((struct conn *)request->data)->request.extra;
	client->is_numbered = client->has_sent_rows = false;
	if ((number & NUMBERED) == 0) {
		return true;
	}
	uint64_t step = (number - client->serial) & SERIAL_BITS;
	if (type != EXEC_SQL && type != QUERY_SQL && type != EXEC_MANY) {
		write_failure(out, SQLITE_MISUSE, "only EXEC_SQL, QUERY_SQL and EXEC_MANY can be numbered");
	} else if (client->id == 0) {
		write_failure(out, SQLITE_MISUSE, "the request is numbered, but its connection has not enrolled");
	} else if (step == 0) {
		write_failure(out, SQLITE_MISUSE, "the request has the same number as the one before");
	} else {
		client->serial += step;
		client->is_numbered = true;
	}
	return client->is_numbered;
}

/* libdqlite completes the answer only when the statement ends, which may be after the entry is committed. */
const struct receipt *make_receipt(struct connection *c)
{
	static struct {
		struct receipt head;
		char answer[MAX_RECEIPT_ANSWER];
	} made;
	const struct client_state *client = &c->commit->client;
	const char *rest = c->leader->exec->tail;
	struct buffer *rows = ((struct gateway *)c->leader->data)->req->buffer;
	made.head = (struct receipt){ RECEIPT_FORMAT, APPLIED, .client = client->id, .serial = client->serial, .owner = client->owner };
	if (rest != NULL && *skip_blanks(rest) != '\0') {
		made.head.outcome = PARTLY_APPLIED;
	} else if (!c->run->is_query) {
		const uint64_t words[] = { (uint64_t)sqlite3_last_insert_rowid(c->db), (uint64_t)sqlite3_changes(c->db), c->run->many.done,
					   c->run->many.changed };
		made.head.type = RESULT;
		made.head.size = c->run->many.is_running ? sizeof words : 2 * WORD;
		memcpy(made.answer, words, made.head.size);
		_Static_assert(sizeof words + sizeof c->run->many.results <= MAX_RECEIPT_ANSWER, "a receipt holds the answer to a batch");
		size_t results = c->run->many.is_running ? batch_results_size(&c->run->many) : 0;
		memcpy(made.answer + made.head.size, c->run->many.results, results);
		made.head.size += (uint32_t)results;
	} else if (!client->has_sent_rows && buffer__offset(rows) <= MAX_RECEIPT_ANSWER) {
		size_t size = buffer__offset(rows) - WORD; /* without the header */
		made.head.type = ROWS;
		made.head.size = (uint32_t)size + WORD;
		memcpy(made.answer, buffer__cursor(rows, WORD), size);
		memcpy(made.answer + size, &(uint64_t){ DQLITE_RESPONSE_ROWS_DONE }, WORD);
	} else {
		made.head.outcome = APPLIED_WITHOUT_ANSWER;
	}
	return &made.head;
}

/* --- ENROL ---------------------------------------------------------------------------------------- */

static uint64_t hash_bytes(uint64_t hash, const void *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) {
		hash = mix_bits(hash + ((const uint8_t *)bytes)[i] + 1);
	}
	return hash;
}

static uint64_t owner_of(const struct connection *c)
{
	const struct identity *who = c->identity;
	const char *database = c->leader->db->filename;
	uint64_t login = hash_bytes(mix_bits(who->is_certificate), who->name, strlen(who->name) + 1);
	return hash_bytes(login, database, strlen(database));
}

/* This only detects mistakes. A forged enrolment still needs the client's id, and the owner is compared again. */
static uint64_t checksum_of(const struct enrolment *enrolment, uint64_t owner)
{
	return hash_bytes(owner, enrolment, offsetof(struct enrolment, checksum));
}

/* NULL unless this member leads and a database is open; then the request is answered as libdqlite would. */
static struct connection *open_connection(struct gateway *g, struct handle *request, struct buffer *out, handle_cb respond)
{
	bool leads = raft_state(g->raft) == RAFT_LEADER;
	request->schema = 0;
	if (leads && g->leader != NULL) {
		return connection_of(g->leader->conn);
	}
	write_failure(out, leads ? SQLITE_NOTFOUND : SQLITE_IOERR_NOT_LEADER, leads ? "no database opened" : "not leader");
	respond(request, 0, FAILURE, 0);
	return NULL;
}

/* A buffer has at least 4096 bytes, so these answers need no memory. */
static void append(struct buffer *out, const void *bytes, size_t size)
{
	memcpy(buffer__advance(out, size), bytes, size);
}

int handle_enrol(struct gateway *g, struct handle *request, struct buffer *out, handle_cb respond)
{
	unsigned long long reserved;
	if (!take_number(&request->cursor, &reserved) || reserved != 0 || request->cursor.cap != 0) {
		return SQLITE_ERROR;
	}
	struct connection *c = open_connection(g, request, out, respond);
	if (c == NULL) {
		return 0;
	}
	struct client_state *client = &c->commit->client;
	while (client->id == 0) {
		*client = (struct client_state){ .term = g->raft->current_term, .owner = owner_of(c) };
		sqlite3_randomness(sizeof client->id, &client->id);
	}
	struct enrolment enrolment = { client->id, client->term, client->serial, applied_position(), 0 };
	enrolment.checksum = checksum_of(&enrolment, client->owner);
	append(out, &enrolment, sizeof enrolment);
	respond(request, 0, RESULT, 0);
	return 0;
}

/* --- OUTCOME -------------------------------------------------------------------------------------- */

struct search {
	uint64_t client;
	struct connection *found;
};

static bool has_client(struct connection *c, void *search)
{
	struct search *s = search;
	s->found = c->leader != NULL && c->commit->client.id == s->client ? c : NULL;
	return s->found != NULL;
}

/* As long as its connection exists, a request of this term may run, wait, or be unread. */
static enum request_outcome settle(struct connection *asker, const struct enrolment *enrolment, uint64_t serial, const struct receipt **found)
{
	uint64_t owner = owner_of(asker), term = member_raft()->current_term;
	if (enrolment->checksum != checksum_of(enrolment, owner) || enrolment->client == 0 || enrolment->term > term) {
		return OUTCOME_UNKNOWN;
	}
	struct search search = { enrolment->client, NULL };
	if (enrolment->term == term) {
		each_connection(has_client, &search);
	}
	if (search.found == NULL) {
		return leads_fully() ? find_outcome(enrolment, owner, serial, found) : OUTCOME_PENDING;
	}
	if (search.found == asker || search.found->commit->client.owner != owner) {
		return OUTCOME_UNKNOWN;
	}
	atomic_store(&search.found->ends, CANCELLED);
	shutdown(search.found->socket, SHUT_RDWR);
	cancel_waits(search.found->session);
	return OUTCOME_PENDING;
}

int handle_outcome(struct gateway *g, struct handle *request, bool has_read_index, struct buffer *out, handle_cb respond)
{
	struct cursor body = request->cursor;
	unsigned long long serial;
	struct enrolment enrolment = { 0 };
	if (!take_number(&body, &serial)) {
		return SQLITE_ERROR;
	}
	if (body.cap == sizeof enrolment) { /* any other size is from another release, and gives "unknown" */
		memcpy(&enrolment, body.p, sizeof enrolment);
	}
	struct connection *c = open_connection(g, request, out, respond);
	if (c == NULL) {
		return 0;
	}
	/* Either this leader is outdated, or the enrolment is another cluster's. Only a majority can tell. */
	if (enrolment.term > g->raft->current_term && !has_read_index) {
		return pass_after_read_index(g, request, OUTCOME, 0, out, respond);
	}
	const struct receipt *receipt = NULL;
	uint64_t outcome = settle(c, &enrolment, serial, &receipt), type = receipt == NULL ? 0 : receipt->type;
	append(out, &outcome, WORD);
	append(out, &type, WORD);
	if (receipt != NULL) {
		append(out, receipt + 1, receipt->size);
	}
	respond(request, 0, RESULT, 0);
	return 0;
}
