/* Carries out PRAGMA delete_database.
 *
 * libdqlite acts on that PRAGMA when it is compiled. Then it removes the database after a ROLLBACK as well, ignores the PRAGMA
 * if the transaction has changed something, and aborts if it comes twice or if the client disconnects. So it never sees a
 * client's PRAGMA. It gets ours at the COMMIT, which is turned into a rollback, so that the transaction has nothing else.
 */
#include "engine.h"
#include "member.h"

#include <pthread.h>
#include <stdio.h>

/* The address of a member that runs a release which cannot remove databases; empty if the leader knows none.
 *
 * Such a member keeps a connection for READ requests, with the schema. It would take the tables of a new database for those of
 * a removed one with the same name.
 */
static char older[256];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

void note_older_members(void)
{
	const struct raft_configuration *members = raft_state(member_raft()) == RAFT_LEADER ? listed_members() : NULL;
	const char *found = "";
	for (unsigned i = 0; members != NULL && i < members->n; i++) {
		if (members->servers[i].role != RAFT_SPARE && is_older_member(members->servers[i].id)) {
			found = members->servers[i].address;
		}
	}
	pthread_mutex_lock(&lock);
	snprintf(older, sizeof older, "%s", found);
	pthread_mutex_unlock(&lock);
}

/* SQLite calls this before it commits, and rolls back if the result is not 0. */
static int remove_at_commit(void *connection)
{
	struct connection *c = connection;
	sqlite3_file *file = NULL;
	char *pragma[] = { NULL, "delete_database", NULL }; /* the error, the name, the value */
	int rc = note_commit(c);
	if (c->removal != IS_ASKED) {
		return rc;
	}
	sqlite3_file_control(c->db, "main", SQLITE_FCNTL_FILE_POINTER, &file);
	if (file->pMethods->xFileControl(file, SQLITE_FCNTL_PRAGMA, pragma) == SQLITE_OK) {
		c->removal = IS_COMMITTED;
	} else {
		refuse(c, SQLITE_ERROR, "%s", pragma[0]);
		sqlite3_free(pragma[0]);
	}
	return 1;
}

static void ask_for_removal(struct connection *c)
{
	if (c->has_own_transaction || sqlite3_txn_state(c->db, "main") != SQLITE_TXN_WRITE) {
		refuse(c, SQLITE_ERROR, "PRAGMA delete_database has to stand between BEGIN IMMEDIATE and COMMIT");
	} else if (strcmp(c->leader->db->filename, MEMBERS_DATABASE) == 0) {
		refuse(c, SQLITE_AUTH, "the database %s cannot be removed: the members need it", MEMBERS_DATABASE);
	}
	pthread_mutex_lock(&lock);
	if (older[0] != '\0') {
		refuse(c, SQLITE_AUTH,
		       "no database can be removed while member %s runs an older version of dqlite-python: upgrade or remove it",
		       older);
	}
	pthread_mutex_unlock(&lock);
	if (c->code == 0) {
		c->removal = IS_ASKED;
		sqlite3_commit_hook(c->db, remove_at_commit, c);
	}
}

bool allows_statement(struct connection *c, sqlite3_stmt *statement)
{
	unsigned actions = statement_actions(c, statement);
	if (sqlite3_get_autocommit(c->db)) {
		c->removal = IS_NOT_ASKED;
	}
	if (atomic_load(&c->is_removed)) {
		refuse(c, SQLITE_NOTFOUND, "the database %s was removed", c->leader->db->filename);
	} else if (sqlite3_stmt_isexplain(statement)) {
		return true;
	} else if ((actions & ACTION_REMOVE) != 0) {
		ask_for_removal(c);
	} else if (c->removal == IS_ASKED && (actions & ACTION_TRANSACTION) == 0) {
		refuse(c, SQLITE_ERROR, "only COMMIT or ROLLBACK can follow PRAGMA delete_database");
	}
	return c->code == 0;
}

int result_of_step(struct connection *c, int rc)
{
	if (c->removal != IS_COMMITTED) {
		return rc;
	}
	c->removal = IS_NOT_ASKED;
	return SQLITE_DONE;
}
