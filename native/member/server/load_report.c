/* dqlite_workload(): the figures of replication/load.c, for all databases of the caller together, and for the busiest by name
 * (protocol.md, 2.5).
 */
#include "server.h"

static const char *const figure_names[FIGURES] = {
	[COUNTED_COMMITS] = "commits",
	[COUNTED_READS] = "reads",
	[COUNTED_WRITES] = "writes",
	[COUNTED_BUSY] = "busy_errors",
	[LOCK_HELD] = "lock_held",
	[LOCK_IDLE] = "lock_idle",
	[LOCK_WAIT] = "lock_wait",
	[LOCK_AVOIDABLE] = "lock_avoidable",
	[TURN_WAIT] = "turn_wait",
};

struct entry {
	const struct store *store; /* NULL for the sum */
	long long size;
	struct figures figures;
};

struct report {
	struct entry sum, named[MAX_BUSIEST];
	int count;
};

/* Add a database to the sum. Name it if there is room, or in place of a less busy one. */
static void add_database(struct report *r, const char *name)
{
	struct entry e = { .size = is_clusters_own(name) ? 0 : database_size(name) };
	if (e.size == 0) {
		return;
	}
	e.store = find_store(name);
	e.figures = figures_of(e.store);
	struct entry *least = r->named;
	for (struct entry *other = r->named; other < r->named + r->count; other++) {
		if (other->store == e.store) {
			return;
		}
		least = rank_of(&other->figures) < rank_of(&least->figures) ? other : least;
	}
	if (r->count < MAX_BUSIEST) {
		r->named[r->count++] = e;
	} else if (rank_of(&e.figures) > rank_of(&least->figures)) {
		*least = e;
	}
	r->sum.size += e.size;
	for (int i = 0; i < FIGURES; i++) {
		r->sum.figures.counters[i] += e.figures.counters[i];
		r->sum.figures.rates[i] += e.figures.rates[i];
	}
}

static bool add_until_full(const char *name, long long number, void *report)
{
	(void)number;
	struct report *r = report;
	add_database(r, name);
	return r->count == MAX_BUSIEST;
}

/* A user of named databases gets nothing that depends on the others, not even by the choice of names. */
static void fill_report(struct report *r, const struct identity *caller)
{
	if (!has_rights(caller, RIGHT_ALL_DATABASES)) {
		for (const char *own = caller->databases; own[0] != '\0'; own += strlen(own) + 1) {
			add_database(r, own);
		}
		return;
	}
	for (int i = 0; i < MAX_BUSIEST; i++) {
		if (busiest_store(i) != NULL) {
			add_database(r, busiest_store(i)->name);
		}
	}
	each_database(0, add_until_full, r);
	r->sum = (struct entry){ .size = size_of_databases(), .figures = figures_of(NULL) };
}

static void append_figures(sqlite3_str *out, const char *key, const double *values)
{
	sqlite3_str_appendf(out, ",\"%s\":", key);
	for (int i = 0; i < FIGURES; i++) {
		sqlite3_str_appendf(out, "%c\"%s\":%.6f", i == 0 ? '{' : ',', figure_names[i], values[i]);
	}
	sqlite3_str_appendchar(out, 1, '}');
}

static void append_entry(sqlite3_str *out, const struct entry *e)
{
	sqlite3_str_appendf(out, ",{\"size\":%lld", e->size);
	append_figures(out, "counters", e->figures.counters);
	append_figures(out, "rates", e->figures.rates);
	if (e->store != NULL) {
		sqlite3_str_appendall(out, ",\"name\":");
		append_json(out, e->store->name);
		sqlite3_str_appendall(out, ",\"turns\":[");
		append_contended(out, e->store);
		sqlite3_str_appendchar(out, 1, ']');
	}
	sqlite3_str_appendchar(out, 1, '}');
}

void describe_load(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	struct report r = { 0 };
	fill_report(&r, caller_of(context));
	sqlite3_str *out = sqlite3_str_new(NULL);
	sqlite3_str_appendchar(out, 1, '[');
	append_entry(out, &r.sum);
	for (int i = 0; i < r.count; i++) {
		append_entry(out, &r.named[i]);
	}
	return_array(context, out);
}
