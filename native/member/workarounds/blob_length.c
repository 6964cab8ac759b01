/* Refuses a BLOB parameter whose length does not fit into an int.
 *
 * libdqlite rounds the length up to a word before it compares it with the rest of the request, so the seven largest ones pass as 0.
 * SQLite then gets a negative length, and takes the memory behind the request for the value.
 *
 * This can go when libdqlite checks the length itself: tests/member/test_requests.py passes without it.
 */
#include "engine.h"

#include <limits.h>

int __wrap_tuple_decoder__next(struct tuple_decoder *decoder, struct value *value)
{
	int rc = tuple_decoder__next(decoder, value);
	return rc == 0 && value->type == SQLITE_BLOB && value->blob.len > INT_MAX ? DQLITE_PARSE : rc;
}
