/* Offers sync_file_range(), which Python lacks, to checkpoints (dqlite_node/data/base/database_file.py). */
#define _GNU_SOURCE /* sync_file_range */
#include "member.h"

#include <errno.h>
#include <fcntl.h>

int member_write_back(int file)
{
	return sync_file_range(file, 0, 0, SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER) == 0 ? 0 : errno;
}
