/* Adds what a statement reads to its footprint: whole tables, or the rows that it looks up by a given rowid.
 *
 * SQLite has no hook for reads, so the operations of an EXPLAIN tell. What it does to check a constraint does not count.
 */
#include "inside.h"

enum { ADDRESS, OPERATION, P1, P2, P3 }; /* the columns of an EXPLAIN */
enum { MAX_CURSORS = 256 };

/* The hash of the table to which a tree belongs; 0 if reads of it do not count. */
static uint64_t table_at(sqlite3 *db, int root, struct reads *reads)
{
	sqlite3_stmt *query = NULL;
	sqlite3_prepare_v2(db, "SELECT tbl_name FROM main.sqlite_schema WHERE rootpage = ? AND tbl_name != '" TOKEN_TABLE "'", -1, &query, NULL);
	sqlite3_bind_int(query, 1, root);
	int rc = sqlite3_step(query);
	uint64_t table = rc == SQLITE_ROW ? hash_of_name(text_at(query, 0)) : 0;
	reads->is_incomplete |= rc != SQLITE_ROW && rc != SQLITE_DONE;
	sqlite3_finalize(query);
	return table;
}

static void add_read(sqlite3 *db, struct reads *reads, struct read read)
{
	for (const struct read *known = reads->all; known < reads->all + reads->count; known++) {
		if (known->root == read.root && known->parameter == 0 && known->key == ALL_KEYS) {
			return;
		}
	}
	if (reads->count == MAX_READS) {
		reads->is_incomplete = true;
	} else if (read.root != 0 && (read.table = table_at(db, read.root, reads)) != 0) {
		reads->all[reads->count++] = read;
	}
}

void find_reads(sqlite3_stmt *operations, struct reads *reads)
{
	static const char *const opens[] = { "OpenRead", "OpenWrite", "ReopenIdx", NULL };
	static const char *const scans[] = { "Count", "Last", "NotFound", "Rewind", "SeekGE", "SeekGT", "SeekLE", "SeekLT", NULL };
	static const char *const failures[] = { "FkCounter", "Halt", NULL };
	int roots[MAX_CURSORS] = { 0 }, skipped_to = 0, rc;
	int probed = 0;             /* the index of a Found: for IN, unless the failure of a constraint follows */
	struct read lookup = { 0 }; /* what a SeekRowid would read with the register `loaded` */
	for (int loaded = 0; (rc = sqlite3_step(operations)) == SQLITE_ROW;) {
		const char *name = text_at(operations, OPERATION);
		int address = sqlite3_column_int(operations, ADDRESS), p1 = sqlite3_column_int(operations, P1);
		int p2 = sqlite3_column_int(operations, P2), p3 = sqlite3_column_int(operations, P3);
		bool is_lookup = strcmp(name, "SeekRowid") == 0;
		if (probed != 0 && !is_one_of(name, failures)) {
			add_read(sqlite3_db_handle(operations), reads, (struct read){ .root = probed, .key = ALL_KEYS });
		}
		probed = strcmp(name, "Found") == 0 ? roots[p1 % MAX_CURSORS] : 0;
		if (address == 0) { /* the program of a trigger begins */
			memset(roots, 0, sizeof roots);
			skipped_to = 0;
		} else if (strcmp(name, "FkIfZero") == 0) {
			skipped_to = p2;
		} else if (is_one_of(name, opens)) {
			reads->is_incomplete |= p1 >= MAX_CURSORS;
			roots[p1 % MAX_CURSORS] = p2;
		} else if (address >= skipped_to && (is_lookup || is_one_of(name, scans))) {
			struct read read = is_lookup && p3 == loaded ? lookup : (struct read){ .key = ALL_KEYS };
			read.root = roots[p1 % MAX_CURSORS];
			add_read(sqlite3_db_handle(operations), reads, read);
		}
		loaded = p2;
		lookup.parameter = strcmp(name, "Variable") == 0 ? p1 : 0;
		/* With Param, a trigger takes a value of its own row. */
		lookup.key = strcmp(name, "Integer") == 0 ? p1 : strcmp(name, "Param") == 0 ? NO_KEY : ALL_KEYS;
	}
	reads->is_incomplete |= rc != SQLITE_DONE;
}

static sqlite3_int64 bound_key(const struct bound_values *values, int parameter)
{
	struct cursor bytes = { values->bytes, values->size };
	struct tuple_decoder decoder = { .n = (unsigned long)parameter, .cursor = &bytes, .format = TUPLE__PARAMS32, .header = values->types };
	struct value value = { 0 };
	while (parameter > 0 && tuple_decoder__next(&decoder, &value) == 0) {
		parameter--;
	}
	return parameter == 0 && value.type == SQLITE_INTEGER ? value.integer : ALL_KEYS;
}

void note_reads(struct connection *c, const struct reads *reads)
{
	struct order *o = &c->replay->order;
	for (const struct read *read = reads->all; read < reads->all + reads->count; read++) {
		sqlite3_int64 key = read->parameter == 0 ? read->key : bound_key(&c->run->values, read->parameter);
		if (!owns_lock(o, row_lock(read->table, key))) {
			struct table_use *use = use_table(&o->pending, read->table);
			use->highest_read = higher(use->highest_read, key);
		}
	}
	o->pending.is_incomplete |= reads->is_incomplete;
	o->pending.names_rowid |= reads->names_rowid;
}
