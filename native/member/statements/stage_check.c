/* Checks a SQLite file before its pages become a database. They bypass all that guards the member against statements. */
#include "stage.h"

#include <sys/param.h>

enum {
	MAX_CACHE = 64 << 20, /* bytes */
	SHORT_SQL = 1000      /* bytes, in which no expression can be too deep */
};

/* Rows of what is checked, and a statement that answers "ok" or nothing if that is sound. ?1: whether to be thorough.
 * For an index, its root page follows, and the definition of a table that shows its entries: see add_imposter().
 *
 * quick_check does not compare an index with its table, and integrity_check takes longer than building it. Two scans will do, unless
 * SQLite has to compute or to collate the entries.
 */
static const char list_of_checks[] =
	"WITH tables AS MATERIALIZED (SELECT name AS t, type, wr FROM pragma_table_list WHERE schema = 'main' AND type != 'view'),"
	" indexes AS MATERIALIZED (SELECT t, i.name AS i, i.\"unique\" AS is_unique,"
	"  wr OR i.partial OR count(*) > 100 OR max(x.cid = -2 OR upper(x.coll) != 'BINARY' OR x.cid IN"
	"   (SELECT cid FROM pragma_table_xinfo(t) WHERE hidden = 2))"
	"   OR '_rowid_' IN (SELECT lower(name) FROM pragma_table_xinfo(t)) AS is_computed,"
	"  group_concat(iif(x.cid < 0, '_rowid_', format('\"%w\"', x.name)), ',' ORDER BY x.seqno) AS keys,"
	"  group_concat('c' || x.seqno, ',' ORDER BY x.seqno) AS fields,"
	"  group_concat(x.desc, '' ORDER BY x.seqno) AS directions"
	"  FROM tables, pragma_index_list(t) AS i, pragma_index_xinfo(i.name) AS x WHERE type != 'virtual' GROUP BY t, i.name)"
	/* The members may lack the module, a collation or a function of a table. Compiling shows that. */
	" SELECT 'the table ' || t, format('SELECT * FROM \"%w\" UNION SELECT * FROM \"%w\" LIMIT 0', t, t), 0, NULL FROM tables"
	" UNION ALL SELECT 'the table ' || t, format('UPDATE \"%w\" SET \"%w\" = NULL WHERE 0', t,"
	"  (SELECT name FROM pragma_table_xinfo(t) WHERE NOT hidden)), 0, NULL FROM tables"
	"  WHERE type = 'table' AND 3 IN (SELECT hidden FROM pragma_table_xinfo(t))"
	/* With any other key, or another constraint, keep_tokens() would lose some. */
	" UNION ALL SELECT 'the table ' || name, 'SELECT ''it is not defined as run_transaction needs it''', 0, NULL"
	"  FROM sqlite_schema WHERE lower(name) = 'dqlite_transactions' AND type != 'trigger' AND (type != 'table'"
	"  OR (SELECT group_concat(name || upper(type) || pk || \"notnull\" || hidden) FROM pragma_table_xinfo('dqlite_transactions'))"
	"   IS NOT 'tokenBLOB110,fenceBLOB000,expiresINTEGER010'"
	"  OR (SELECT sum(\"unique\") FROM pragma_index_list('dqlite_transactions')) != 1)"
	" UNION ALL SELECT 'the file', iif(?1, 'PRAGMA integrity_check(1)', 'PRAGMA quick_check(1)'), 0, NULL"
	" UNION ALL SELECT 'the table ' || t, format('PRAGMA integrity_check(%Q)', t), 0, NULL"
	"  FROM indexes WHERE is_computed AND NOT ?1 GROUP BY t"
	" UNION ALL SELECT 'the index ' || i, format('SELECT ''its entries differ from the rows of its table'' WHERE"
	"  (SELECT stage_digest(%Q, 0, %s) FROM \"%w\" NOT INDEXED) != (SELECT stage_digest(%Q, %d, %s) FROM \"dqlite imposter %d\")',"
	"  directions, keys, t, directions, 1 + is_unique, fields, rootpage), rootpage,"
	"  format('CREATE TABLE \"dqlite imposter %d\" (%s, PRIMARY KEY (%s)) WITHOUT ROWID', rootpage, fields, fields)"
	"  FROM indexes LEFT JOIN sqlite_schema ON name = i COLLATE NOCASE AND type = 'index' WHERE NOT is_computed AND NOT ?1";

bool is_usual_file(struct connection *c, const uint8_t *header, sqlite3_int64 size)
{
	/* The offsets are those of sqlite.org/fileformat2.html, 1.3. */
	const char *fault = memcmp(header, "SQLite format 3", 16) != 0            ? "is not that of a SQLite file"
			    : header[16] != PAGE >> 8 || header[17] != 0          ? "has another page size than 4096"
			    : header[18] > 2 || header[19] > 2                    ? "has an unknown format"
			    : header[20] != 0                                     ? "reserves bytes of each page"
			    : get_number(header + 28) != size / PAGE              ? "has another number of pages than were sent"
			    : get_number(header + 52) || get_number(header + 64)  ? "asks for auto-vacuum"
			    : get_number(header + 56) > 1                         ? "has another encoding than UTF-8"
										  : NULL;
	if (fault != NULL) {
		refuse(c, SQLITE_NOTADB, "the file is refused: its header %s", fault);
	}
	return fault == NULL;
}

static int refuse_deep(void *connection, int count, char **values, char **names)
{
	(void)count, (void)names;
	return values[0] != NULL && is_too_deep(connection, values[0]);
}

/* SQLite parses all definitions before it shows any. So at first it has to skip the long ones. */
static int check_depths(struct connection *c, sqlite3 *db)
{
	int usual = sqlite3_limit(db, SQLITE_LIMIT_SQL_LENGTH, SHORT_SQL);
	int rc = sqlite3_exec(db, "PRAGMA writable_schema = ON; SELECT sql FROM sqlite_schema", refuse_deep, c, NULL);
	sqlite3_limit(db, SQLITE_LIMIT_SQL_LENGTH, usual);
	return rc != SQLITE_OK ? rc : sqlite3_exec(db, "PRAGMA writable_schema = RESET", NULL, NULL, NULL);
}

static int prepare_for_checks(struct connection *c, sqlite3 *db)
{
	char settings[100];
	sqlite3_snprintf(sizeof settings, settings, "PRAGMA journal_mode = OFF; PRAGMA cache_size = -%lld",
			 MIN(memory_for_pages(), MAX_CACHE) / 1024);
	int rc = sqlite3_exec(db, "PRAGMA cell_size_check = ON", NULL, NULL, NULL);
	rc = rc != SQLITE_OK ? rc : check_depths(c, db);
	rc = rc != SQLITE_OK ? rc : sqlite3_exec(db, settings, NULL, NULL, NULL);
	rc = rc != SQLITE_OK ? rc : sqlite3_db_config(db, SQLITE_DBCONFIG_DEFENSIVE, 1, NULL);
	rc = rc != SQLITE_OK ? rc : sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_TRIGGER, 0, NULL);
	return rc != SQLITE_OK ? rc : add_digest(db);
}

static int refuse_file(struct connection *c, int rc, const char *place, const char *fault)
{
	static const char heading[] = "*** in database main ***\n";
	fault += strncmp(fault, heading, strlen(heading)) == 0 ? strlen(heading) : 0;
	refuse(c, rc, "%.200s is refused: %s", place, fault);
	return rc;
}

static int run_check(struct connection *c, sqlite3 *db, const char *place, const char *sql)
{
	sqlite3_stmt *check = NULL;
	int rc = place == NULL || sql == NULL ? SQLITE_NOMEM : sqlite3_prepare_v2(db, sql, -1, &check, NULL);
	rc = rc != SQLITE_OK ? rc : sqlite3_step(check);
	const char *answer = rc == SQLITE_ROW ? (const char *)sqlite3_column_text(check, 0) : NULL;
	if (rc == SQLITE_DONE || (answer != NULL && strcmp(answer, "ok") == 0)) {
		rc = SQLITE_OK;
	} else if (rc != SQLITE_NOMEM) {
		rc = refuse_file(c, rc == SQLITE_ROW ? SQLITE_CORRUPT : rc, place, answer != NULL ? answer : sqlite3_errmsg(db));
	}
	sqlite3_finalize(check);
	return rc;
}

/* Let the connection, and not the file, have a table with the pages of an index (sqlite.org/imposter.html). A scan of the index itself
 * takes the rowid from the end of each entry, and so misses a damaged header of that entry.
 */
static int add_imposter(sqlite3 *db, int root, const char *definition)
{
	sqlite3_test_control(SQLITE_TESTCTRL_IMPOSTER, db, "main", 1, root);
	int rc = sqlite3_exec(db, definition, NULL, NULL, NULL);
	sqlite3_test_control(SQLITE_TESTCTRL_IMPOSTER, db, "main", 0, 0);
	return rc;
}

int check_file(struct connection *c, sqlite3 *db, bool is_thorough)
{
	sqlite3_stmt *list = NULL;
	int rc = prepare_for_checks(c, db);
	rc = rc != SQLITE_OK ? rc : sqlite3_prepare_v2(db, list_of_checks, -1, &list, NULL);
	rc = rc != SQLITE_OK ? rc : sqlite3_bind_int(list, 1, is_thorough);
	while (rc == SQLITE_OK && (rc = sqlite3_step(list)) == SQLITE_ROW) {
		int root = sqlite3_column_int(list, 2);
		rc = root == 0 ? SQLITE_OK : add_imposter(db, root, (const char *)sqlite3_column_text(list, 3));
		rc = rc != SQLITE_OK ? rc : run_check(c, db, (const char *)sqlite3_column_text(list, 0), (const char *)sqlite3_column_text(list, 1));
	}
	rc = rc == SQLITE_DONE ? SQLITE_OK : refuse_file(c, rc, "the file", sqlite3_errmsg(db));
	sqlite3_finalize(list);
	return rc;
}
