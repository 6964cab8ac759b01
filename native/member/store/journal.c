/* SQLite's rollback journal, which copies no pages.
 *
 * A record has the number of a page, its content before the transaction, and a checksum (sqlite.org/fileformat2.html, 3). That
 * content is in the version that the connection has pinned. So only the number is kept, and the rest is made when it is read.
 */
#include "inside.h"

#include <stdlib.h>

enum {
	SECTOR = sizeof ((struct journal *)NULL)->header,
	NUMBER = 4, /* bytes, also of the checksum */
	RECORD = NUMBER + PAGE + NUMBER,
	NONCE = 12,  /* an offset in the header */
	STRIDE = 200 /* between the bytes that the checksum counts */
};

static int add_number(struct journal *j, size_t record, const uint8_t *number)
{
	if (record == j->room) {
		uint32_t *more = realloc(j->numbers, (2 * j->room + 16) * sizeof *more);
		if (more == NULL) {
			return SQLITE_IOERR_NOMEM;
		}
		j->numbers = more;
		j->room = 2 * j->room + 16;
	}
	j->numbers[record] = get_number(number);
	j->count = record + 1;
	return SQLITE_OK;
}

static int write_journal(sqlite3_file *file, const void *content, int count, sqlite3_int64 offset)
{
	struct journal *j = (struct journal *)file;
	if (offset + count <= SECTOR) {
		memcpy(j->header + offset, content, (size_t)count);
		return SQLITE_OK;
	}
	size_t record = (size_t)(offset - SECTOR) / RECORD, within = (size_t)(offset - SECTOR) % RECORD;
	if (within == 0 && count == NUMBER && record <= j->count) {
		return add_number(j, record, content);
	}
	bool is_known = record + 1 == j->count && (within == NUMBER ? count == PAGE : within == NUMBER + PAGE && count == NUMBER);
	return is_known ? SQLITE_OK : SQLITE_IOERR_WRITE;
}

static int make_record(struct journal *j, uint32_t number)
{
	struct file *f = j->file;
	if (j->record == NULL && (j->record = malloc(RECORD)) == NULL) {
		return SQLITE_IOERR_NOMEM;
	}
	uint8_t *page = j->record + NUMBER;
	f->restored = NULL;
	int rc = read_for_sqlite(f, number, 0, PAGE, page, BEFORE_DRAFT | FOR_SQLITE);
	if (rc != SQLITE_OK) {
		return SQLITE_IOERR_READ; /* after some other codes, SQLite would keep its cache */
	}
	uint32_t sum = get_number(j->header + NONCE);
	for (int i = PAGE - STRIDE; i > 0; i -= STRIDE) {
		sum += page[i];
	}
	put_number(j->record, number);
	put_number(page + PAGE, sum);
	f->restored = page;
	f->restored_number = number;
	return SQLITE_OK;
}

static int read_journal(sqlite3_file *file, void *out, int count, sqlite3_int64 offset)
{
	struct journal *j = (struct journal *)file;
	if (offset + count <= SECTOR) {
		memcpy(out, j->header + offset, (size_t)count);
		return SQLITE_OK;
	}
	size_t record = (size_t)(offset - SECTOR) / RECORD, within = (size_t)(offset - SECTOR) % RECORD;
	if (record >= j->count || within + (size_t)count > RECORD) {
		memset(out, 0, (size_t)count);
		return SQLITE_IOERR_SHORT_READ;
	}
	bool is_made = j->file->restored != NULL && j->file->restored_number == j->numbers[record];
	int rc = is_made ? SQLITE_OK : make_record(j, j->numbers[record]);
	if (rc == SQLITE_OK) {
		memcpy(out, j->record + within, (size_t)count);
	}
	return rc;
}

static int get_size(sqlite3_file *file, sqlite3_int64 *size)
{
	*size = SECTOR + (sqlite3_int64)((struct journal *)file)->count * RECORD;
	return SQLITE_OK;
}

static int close_journal(sqlite3_file *file)
{
	struct journal *j = (struct journal *)file;
	j->file->restored = NULL;
	free(j->numbers);
	free(j->record);
	return SQLITE_OK;
}

/* SQLite removes its journal after a transaction, and never cuts it. */
static int cut_journal(sqlite3_file *file, sqlite3_int64 size)
{
	(void)file, (void)size;
	return SQLITE_IOERR_TRUNCATE;
}

static int sync_journal(sqlite3_file *file, int flags)
{
	(void)file, (void)flags;
	return SQLITE_OK;
}

static int control_journal(sqlite3_file *file, int what, void *argument)
{
	(void)file, (void)what, (void)argument;
	return SQLITE_NOTFOUND;
}

void open_journal(struct journal *j, struct file *f)
{
	static const sqlite3_io_methods methods = {
		.iVersion = 1,
		.xClose = close_journal,
		.xRead = read_journal,
		.xWrite = write_journal,
		.xTruncate = cut_journal,
		.xSync = sync_journal,
		.xFileSize = get_size,
		.xFileControl = control_journal,
	};
	*j = (struct journal){ .base = { &methods }, .file = f };
}
