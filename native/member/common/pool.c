/* Gives clients' statements to the threads of libuv's pool, but never to all of them: Raft needs some for the disk. */
#include "engine.h"
#include "rights.h"

#include <stdlib.h>

struct job {
	struct raft_io_async_work work;
	struct job *next;
	struct raft_io_async_work *task;
	raft_io_async_work_cb done;
	struct lane *lane;
};

/* Of the thread of the event loop. */
struct lane {
	unsigned most_running; /* set before a node starts */
	unsigned running;
	struct job *first, *last; /* that wait for a thread */
	struct lane *within;      /* whose limit applies to its jobs as well; NULL if none does */
};

/* Those who copy the member's files must not wait for statements. */
static struct lane statements = { .most_running = 1 }, files = { .most_running = 1 };
/* Nor must an operator who removes a user. And read-only users leave some threads to the others. */
static struct lane operators = { .most_running = 1 }, readers = { .most_running = 1, .within = &statements };

void member_limit_threads(unsigned count)
{
	statements.most_running = count;
	readers.most_running = count > 1 ? count * 7 / 8 : 1;
}

static int run(struct raft_io_async_work *work)
{
	struct job *job = work->data;
	return job->task->work(job->task);
}

static void end(struct job *job, int status)
{
	job->done(job->task, status);
	free(job);
}

static void finish(struct raft_io_async_work *work, int status);
static int run_in(struct lane *lane, struct raft_io_async_work *task, raft_io_async_work_cb done);

static int start(struct job *job)
{
	struct lane *within = job->lane->within;
	int rc = within != NULL ? run_in(within, &job->work, finish) : UvAsyncWork(member_io(), &job->work, finish);
	job->lane->running += rc == 0;
	return rc;
}

static void finish(struct raft_io_async_work *work, int status)
{
	struct lane *lane = ((struct job *)work->data)->lane;
	lane->running--;
	while (lane->first != NULL && lane->running < lane->most_running) {
		struct job *job = lane->first;
		lane->first = job->next;
		/* A member that stops takes no more work, and has told all statements to end. */
		if (is_member_stopping() || start(job) != 0) {
			end(job, run(&job->work));
		}
	}
	end(work->data, status);
}

static int run_in(struct lane *lane, struct raft_io_async_work *task, raft_io_async_work_cb done)
{
	struct job *job = is_member_stopping() ? NULL : malloc(sizeof *job);
	if (job == NULL) {
		return RAFT_NOMEM;
	}
	*job = (struct job){ .work = { .data = job, .work = run }, .task = task, .done = done, .lane = lane };
	if (lane->running >= lane->most_running) {
		*(lane->first == NULL ? &lane->first : &lane->last->next) = job;
		lane->last = job;
		return 0;
	}
	int rc = start(job);
	if (rc != 0) {
		free(job);
	}
	return rc;
}

int run_in_pool(struct raft_io_async_work *task, void (*done)(struct raft_io_async_work *task, int status))
{
	return run_in(&statements, task, done);
}

int run_for_client(const struct identity *who, const char *database, struct raft_io_async_work *task,
		   void (*done)(struct raft_io_async_work *task, int status))
{
	if (is_clusters_own(database) && has_rights(who, RIGHT_OPERATE)) {
		return run_in(&operators, task, done);
	}
	return run_in(has_rights(who, RIGHT_WRITE) ? &statements : &readers, task, done);
}

int run_for_files(struct raft_io_async_work *task, void (*done)(struct raft_io_async_work *task, int status))
{
	return run_in(&files, task, done);
}

struct garbage {
	struct raft_io_async_work task;
	void (*release)(void *memory);
};

static int release_garbage(struct raft_io_async_work *task)
{
	((struct garbage *)task)->release(task->data);
	return 0;
}

static void forget_garbage(struct raft_io_async_work *task, int status)
{
	(void)status;
	free(task);
}

void free_in_pool(void *memory, void (*release)(void *memory))
{
	struct garbage *garbage = malloc(sizeof *garbage);
	if (garbage != NULL) {
		*garbage = (struct garbage){ { .data = memory, .work = release_garbage }, release };
	}
	if (garbage == NULL || run_in_pool(&garbage->task, forget_garbage) != 0) {
		free(garbage);
		release(memory);
	}
}
