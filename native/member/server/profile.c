/* Keeps what a member tells others about its settings and its cluster's origin (dqlite_node/process/peer_watch.py). */
#include "server.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static char *profile;

void member_set_profile(const char *text)
{
	char *copy = strdup(text);
	pthread_mutex_lock(&mutex);
	free(profile);
	profile = copy;
	pthread_mutex_unlock(&mutex);
}

void show_profile(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	pthread_mutex_lock(&mutex);
	sqlite3_result_text(context, profile, -1, SQLITE_TRANSIENT);
	pthread_mutex_unlock(&mutex);
}
