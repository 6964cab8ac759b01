/* Lets a replay get the same random values, and not count in total_changes(). Only connections that have opted in get these. */
#include "inside.h"

static void generate(struct connection *c, void *bytes, size_t size)
{
	sqlite3_randomness((int)size, bytes);
	record_value(c, 'r', bytes, size);
}

static void random_number(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	sqlite3_int64 number;
	generate(sqlite3_user_data(context), &number, sizeof number);
	sqlite3_result_int64(context, number == INT64_MIN ? 0 : number); /* of which abs() would fail */
}

static void random_bytes(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	struct connection *c = sqlite3_user_data(context);
	sqlite3_int64 size = sqlite3_value_int64(values[0]) < 1 ? 1 : sqlite3_value_int64(values[0]);
	if (size > sqlite3_limit(c->db, SQLITE_LIMIT_LENGTH, -1)) {
		sqlite3_result_error_toobig(context);
		return;
	}
	void *bytes = sqlite3_malloc((int)size);
	if (bytes == NULL) {
		sqlite3_result_error_nomem(context);
		return;
	}
	generate(c, bytes, (size_t)size);
	sqlite3_result_blob(context, bytes, (int)size, sqlite3_free);
}

static void total_changes(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	struct connection *c = sqlite3_user_data(context);
	sqlite3_result_int64(context, sqlite3_total_changes64(c->db) - c->replay->repeated_changes);
}

static const struct function {
	const char *name;
	int arguments;
	void (*run)(sqlite3_context *context, int count, sqlite3_value **values);
} functions[] = { { "random", 0, random_number }, { "randomblob", 1, random_bytes }, { "total_changes", 0, total_changes }, { 0 } };

bool is_replaced_function(const char *name)
{
	const struct function *f = functions;
	while (f->name != NULL && sqlite3_stricmp(f->name, name) != 0) {
		f++;
	}
	return f->name != NULL;
}

int replace_functions(struct connection *c)
{
	int rc = SQLITE_OK;
	for (const struct function *f = functions; rc == SQLITE_OK && f->name != NULL; f++) {
		if (!has_name(c->replay->catalog.unsafe_functions, f->name)) { /* else the application has replaced it */
			rc = sqlite3_create_function(c->db, f->name, f->arguments, SQLITE_UTF8 | SQLITE_INNOCUOUS, c, f->run, NULL, NULL);
		}
	}
	c->replay->has_own_functions = rc == SQLITE_OK;
	return rc;
}
