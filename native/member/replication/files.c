/* Gives other members, and backups, the files of the base and the segments of the log (dqlite_node/data/checkpoint/apply.py).
 *
 * These are SQL functions of the database without a name (about.c). Whatever needs the disk runs outside of the event loop, one
 * request at a time. Pages of databases are compared with their checksums first, so damage spreads to no copy.
 */
#include "engine.h"
#include "inside.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
	MOST_PART = 220 * PAGE,
	AHEAD = 8 << 20,
	MOST_PATH = 4096,
	PATIENCE = 20000,    /* ms, for which a page may differ from its checksum before it counts as damaged in any case */
	LONGEST_PAUSE = 2000 /* ms, between two requests that wait for the same page */
};

static atomic_llong suspect; /* the place of a database, shifted by 32 bits, and a page in it; 0: none */

static bool is_segment(const char *name)
{
	const char *numbers = strncmp(name, "open-", 5) == 0 ? name + 5 : name;
	return numbers[0] != '\0' && strspn(numbers, "0123456789-") == strlen(numbers);
}

/* Files of the base and of the history have names such as `base/0`, `base/0.sums` and `history/1-7.before`. */
static bool is_lent(const char *name)
{
	const char *rest = strncmp(name, "base/", 5) == 0 ? name + 5 : strncmp(name, "history/", 8) == 0 ? name + 8 : NULL;
	return rest == NULL ? is_segment(name)
			    : strspn(rest, "0123456789abcdefghijklmnopqrstuvwxyz.-") == strlen(rest) && rest[0] != '.';
}

static bool is_database(const char *name)
{
	return strncmp(name, "base/", 5) == 0 && strlen(name + 5) < 10 && strspn(name + 5, "0123456789") == strlen(name + 5);
}

static void list(sqlite3_str *out, const char *prefix)
{
	char path[MOST_PATH], name[MOST_PATH];
	snprintf(path, sizeof path, "%s/%s", member_folder(), prefix);
	DIR *entries = opendir(path);
	for (struct dirent *entry; entries != NULL && (entry = readdir(entries)) != NULL;) {
		struct stat found;
		snprintf(name, sizeof name, "%s%s", prefix, entry->d_name);
		if (is_lent(name) && fstatat(dirfd(entries), entry->d_name, &found, 0) == 0 && S_ISREG(found.st_mode)) {
			sqlite3_str_appendf(out, ",[\"%s\",%lld]", name, (long long)found.st_size);
		}
	}
	if (entries != NULL) {
		closedir(entries);
	}
}

bool hands_over(sqlite3_context *context)
{
	if (is_event_loop()) {
		refuse(connection_of(sqlite3_context_db_handle(context)), WOULD_WAIT, "the disk has to be read");
		sqlite3_result_error_code(context, SQLITE_ERROR);
	}
	return is_event_loop();
}

void list_files(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	if (hands_over(context)) {
		return;
	}
	sqlite3_str *out = sqlite3_str_new(NULL);
	sqlite3_str_appendall(out, "[[\"\",0]");
	if (member_folder() != NULL) {
		list(out, "base/");
		list(out, "history/");
		list(out, "");
	}
	sqlite3_str_appendchar(out, 1, ']');
	sqlite3_result_text(context, sqlite3_str_finish(out), -1, sqlite3_free);
}

/* Read from the file `name` + `suffix`. Return the size, less only at its end, or -1 with an error in `context`, unless there is no
 * such file. Without an error, the client would take the file for one that ends here.
 */
static ssize_t read_from(sqlite3_context *context, const char *name, const char *suffix, void *out, size_t size, off_t offset)
{
	char path[MOST_PATH], text[MOST_PATH + 256];
	snprintf(path, sizeof path, "%s/%s%s", member_folder(), name, suffix);
	int file = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t done = file < 0 ? -1 : 0;
	for (ssize_t more = 1; done >= 0 && more != 0 && (size_t)done < size;) {
		more = pread(file, (char *)out + done, size - (size_t)done, offset + done);
		done = more >= 0 ? done + more : errno == EINTR ? done : -1;
	}
	int error = errno;
	if (done < 0 && error != ENOENT) {
		snprintf(text, sizeof text, "the member cannot read %s: %s; check its disk", path, strerror(error));
		sqlite3_result_error(context, text, -1);
	}
	if (file >= 0) {
		posix_fadvise(file, offset, size < MOST_PART ? 1 : AHEAD, POSIX_FADV_WILLNEED);
		close(file);
	}
	errno = error;
	return done;
}

long long member_take_suspect(void)
{
	return atomic_exchange(&suspect, 0);
}

/* A page does not fit its checksum. The base may be writing the two, so the client asks again, until the scrubber has compared
 * them under the base's lock, and has named the damage in base/doubted.
 */
static void refuse_page(sqlite3_context *context, const char *name, long long number)
{
	static long long last, since, seen_at; /* the same page is asked for again and again */
	long long page = atoll(name + strlen("base/")) << 32 | number, now = now_ms();
	since = page == last && now - seen_at < LONGEST_PAUSE ? since : now;
	last = page;
	seen_at = now;
	atomic_store(&suspect, page);
	char doubt[512] = "", text[MOST_PATH];
	if (read_from(context, "base/doubted", "", doubt, sizeof doubt - 1, 0) <= 0 && now - since < PATIENCE) {
		sqlite3_result_int(context, 0);
		return;
	}
	snprintf(text, sizeof text, "page %lld of the member's file %s is damaged%s%s", number, name, doubt[0] == '\0' ? "" : "; ", doubt);
	refuse(connection_of(sqlite3_context_db_handle(context)), SQLITE_IOERR_DATA, "%s", text);
	sqlite3_result_error(context, text, -1);
}

/* `part` has `size` bytes of a database, from the page `first` (0, 1, ...) on. Return how many of them are in intact pages at its
 * beginning, or -1 with a result in `context` if the first page is not intact.
 */
static ssize_t intact_size(sqlite3_context *context, const char *name, const char *part, ssize_t size, off_t first)
{
	unsigned sums[MOST_PART / PAGE];
	ssize_t found = read_from(context, name, ".sums", sums, sizeof sums, first * (off_t)sizeof *sums), pages = 0;
	if (found < 0 && errno != ENOENT) {
		return -1;
	}
	while (pages < size / PAGE && pages < found / (ssize_t)sizeof *sums && sums[pages] == member_checksum(part + pages * PAGE, PAGE)) {
		pages++;
	}
	if (pages == 0 && (size > 0 || found > 0)) {
		refuse_page(context, name, first + 1);
		return -1;
	}
	return pages * PAGE;
}

/* Some names stand for no file, but say who needs the log; the offset is an id then. Members ignore those they do not know. */
static void note_need(const char *name, long long id)
{
	if (strcmp(name, "loan") == 0) {
		begin_loan(id);
	} else if (name[0] == '\0') {
		end_loan(id);
	} else if (strcmp(name, "hold") == 0 && raft_state(member_raft()) == RAFT_LEADER) {
		hold_log(follower_of((unsigned long long)id), true);
	}
}

void read_part(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count;
	const char *name = (const char *)sqlite3_value_text(values[0]);
	off_t offset = (off_t)sqlite3_value_int64(values[1]);
	bool is_repair = name != NULL && strncmp(name, "repair/", 7) == 0; /* the reader checks each page against its own files */
	name = is_repair ? name + 7 : name;
	if (member_folder() == NULL || name == NULL || !is_lent(name)) {
		if (name != NULL && is_event_loop()) {
			note_need(name, sqlite3_value_int64(values[1]));
		}
		return;
	}
	if (is_copy_withheld() && !is_repair) {
		sqlite3_result_error(context, WITHHELD_TEXT, -1);
		return;
	}
	if (is_event_loop()) { /* where each request begins */
		renew_loans();
	}
	char *part = hands_over(context) ? NULL : sqlite3_malloc(MOST_PART);
	if (part == NULL) {
		if (!is_event_loop()) {
			sqlite3_result_error_nomem(context);
		}
		return;
	}
	bool has_pages = is_database(name) && offset >= 0;
	off_t before = has_pages ? offset % PAGE : 0; /* a page is compared whole */
	ssize_t size = read_from(context, name, "", part, MOST_PART, offset - before);
	if (size >= 0 && has_pages) {
		size = intact_size(context, name, part, size, offset / PAGE);
	}
	if (size >= 0) {
		sqlite3_result_blob(context, part + before, size > before ? (int)(size - before) : 0, SQLITE_TRANSIENT);
	}
	sqlite3_free(part);
}
