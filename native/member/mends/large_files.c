/* Lets a database grow beyond 5 GiB.
 *
 * SQLite never uses the page at 1 GiB, and libdqlite adds it when a file has grown so far. But it compares the file's size in
 * 32 bits, and so puts such a page in the place of another one at 5 GiB, 9 GiB, and so on.
 *
 * This can go when libdqlite compares in 64 bits: tests/faults/test_large_database.py passes without it.
 */
#include "engine.h"
#include "engine_vfs.h"
#include "member.h"

static int (*engine_write)(sqlite3_file *file, const void *page, int size, sqlite3_int64 offset);

/* Only the thread of the event loop writes to the file of a database, and nothing else reads that variable. */
static int write_page(sqlite3_file *file, const void *page, int size, sqlite3_int64 offset)
{
	unsigned unused_at = dq_sqlite_pending_byte;
	if (offset < 2LL * unused_at) {
		return engine_write(file, page, size, offset);
	}
	dq_sqlite_pending_byte = 1; /* no file has this size */
	int rc = engine_write(file, page, size, offset);
	dq_sqlite_pending_byte = unused_at;
	return rc;
}

void guard_writing(sqlite3_io_methods *methods)
{
	engine_write = methods->xWrite;
	methods->xWrite = write_page;
}
