/* What the emulated disk and network have in common: a file shared with the benchmark, and the clock. */
#pragma once
#include <err.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <time.h>

enum { LINKS = 3 };

/* `Conditions` of __init__.py, which change during a run, and then counters. Times are seconds; 0 is no limit. */
struct shared {
	double write_time;
	double flush_time;
	double writes_per_second;
	double disk_bytes_per_second;
	double round_trip;
	double link_bytes_per_second;
	double link_bytes[LINKS];
};

static volatile struct shared *shared;

static inline void set_up(const char *shared_path)
{
	shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(shared_path, O_RDWR), 0);
	if (shared == MAP_FAILED) {
		err(1, "cannot map %s", shared_path);
	}

	/* By default, Linux may lengthen each wait by 50 microseconds. */
	prctl(PR_SET_TIMERSLACK, 1);
}

static inline void report_ready(void)
{
	puts("ready");
	fflush(stdout);
}

static inline double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}

static inline struct timespec time_until(double due)
{
	double left = due - now();
	left = MAX(left, 0);
	return (struct timespec){ .tv_sec = left, .tv_nsec = (left - (long)left) * 1e9 };
}

static inline double seconds_for(double amount, double per_second)
{
	return per_second > 0 ? amount / per_second : 0;
}
