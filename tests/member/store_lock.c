/* Lets readers and then the event loop wait for the store's lock, and prints in which order they get it. */
#define _GNU_SOURCE /* gettid */
#include "store/inside.h"

#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <unistd.h>

enum { READERS = 8 };

static _Thread_local bool is_loop;
static atomic_int newest; /* the id of the thread that is about to wait */

bool is_event_loop(void)
{
	return is_loop;
}

static void *take_turn(void *name)
{
	is_loop = strcmp(name, "loop") == 0;
	newest = gettid();
	lock_store();
	puts(name);
	unlock_store();
	return NULL;
}

static bool sleeps(int thread)
{
	char path[64], state = 0;
	snprintf(path, sizeof path, "/proc/self/task/%d/stat", thread);
	FILE *file = fopen(path, "r");
	bool is_read = file != NULL && fscanf(file, "%*d (%*[^)]) %c", &state) == 1;
	if (file != NULL) {
		fclose(file);
	}
	return is_read && state == 'S';
}

int main(void)
{
	pthread_t threads[READERS + 1];
	lock_store();
	for (int i = 0; i <= READERS; i++) {
		newest = 0;
		pthread_create(&threads[i], NULL, take_turn, i < READERS ? "reader" : "loop");
		while (newest == 0 || !sleeps(newest)) {
			sched_yield();
		}
	}
	unlock_store();
	for (int i = 0; i <= READERS; i++) {
		pthread_join(threads[i], NULL);
	}
	return 0;
}
