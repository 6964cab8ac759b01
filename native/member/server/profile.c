/* Keeps what a member tells others about its settings and its cluster's origin (dqlite_node/process/peer_profiles.py). */
#include "server.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static char *whole_profile, *redacted_profile;

static void replace(char **place, const char *text)
{
	char *copy = strdup(text);
	pthread_mutex_lock(&mutex);
	free(*place);
	*place = copy;
	pthread_mutex_unlock(&mutex);
}

void member_set_profile(const char *whole, const char *redacted)
{
	replace(&whole_profile, whole);
	replace(&redacted_profile, redacted);
}

void show_profile(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	bool is_whole = has_rights(caller_of(context), RIGHT_ALL_DATABASES);
	pthread_mutex_lock(&mutex);
	sqlite3_result_text(context, is_whole ? whole_profile : redacted_profile, -1, SQLITE_TRANSIENT);
	pthread_mutex_unlock(&mutex);
}
