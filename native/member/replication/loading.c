/* Reads closed segments of the log one at a time, and keeps libdqlite from loading all of them into memory at a start. */
#include "engine.h"
#include "inside.h"

#include <src/raft/entry.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

enum { MOST_PATH = 4096 };

static size_t count_closed(const struct uvSegmentInfo *segments, size_t count)
{
	while (count > 0 && segments[count - 1].is_open) {
		count--;
	}
	return count;
}

int read_closed_segment(raft_index index, struct closed_segment *segment)
{
	/* libdqlite takes the folder from these, and writes its errors there. The real ones belong to the event loop. */
	struct raft_io io = { 0 };
	struct uv uv = { .io = &io };
	memcpy(uv.dir, ((struct uv *)member_io()->impl)->dir, sizeof uv.dir);
	struct uvSnapshotInfo *snapshots;
	struct uvSegmentInfo *segments;
	size_t snapshot_count, count, i = 0;
	*segment = (struct closed_segment){ 0 };
	int rc = UvList(uv.dir, &snapshots, &snapshot_count, &segments, &count, io.errmsg);
	if (rc != 0) {
		return rc;
	}
	count = count_closed(segments, count);
	while (i < count && segments[i].end_index < index) {
		i++;
	}
	if (i == count || segments[i].first_index > index) {
		rc = i == count && count > 0 ? RAFT_BUSY : RAFT_NOTFOUND;
	} else if ((rc = uvSegmentLoadClosed(&uv, &segments[i], &segment->entries, &segment->count)) == 0) {
		segment->first = segments[i].first_index;
	} else {
		*segment = (struct closed_segment){ 0 };
		fprintf(stderr, "<4>%s/%s cannot be read: %s\n", uv.dir, segments[i].filename, io.errmsg);
	}
	raft_free(snapshots);
	raft_free(segments);
	return rc;
}

void free_segment(struct closed_segment *segment)
{
	entryBatchesDestroy(segment->entries, segment->count);
	*segment = (struct closed_segment){ 0 };
}

/* Such a snapshot exists only during a start. */
static bool names_files(const char *folder, struct uvSnapshotInfo *snapshot)
{
	char name[UV__FILENAME_LEN], path[MOST_PATH];
	uint64_t format = 0;
	uvSnapshotFilenameOf(snapshot, name);
	snprintf(path, sizeof path, "%s/%s", folder, name);
	FILE *file = fopen(path, "rbe");
	bool is_read = file != NULL && fread(&format, sizeof format, 1, file) == 1;
	if (file != NULL) {
		fclose(file);
	}
	return is_read && format == NAMED_FILES;
}

/* Bytes of memory that a closed segment takes. */
static size_t weigh(const char *folder, const struct uvSegmentInfo *segment)
{
	char path[MOST_PATH];
	struct stat found;
	snprintf(path, sizeof path, "%s/%s", folder, segment->filename);
	size_t least = (segment->end_index - segment->first_index + 1) * LEAST_ENTRY;
	return stat(path, &found) == 0 && (size_t)found.st_size > least ? (size_t)found.st_size : least;
}

/* At a start, libdqlite gets the segments with entries after the snapshot, and as many before it as stay in memory anyway. It
 * needs the last closed one in any case, to know which entries the open ones have.
 */
int __wrap_UvList(const char *folder, struct uvSnapshotInfo **snapshots, size_t *snapshot_count, struct uvSegmentInfo **segments,
		  size_t *count, char *reason)
{
	int rc = UvList(folder, snapshots, snapshot_count, segments, count, reason);
	if (rc != 0 || *snapshot_count == 0 || *count == 0 || !names_files(folder, &(*snapshots)[*snapshot_count - 1])) {
		return rc;
	}
	raft_index saved = (*snapshots)[*snapshot_count - 1].index;
	size_t closed = count_closed(*segments, *count), first = closed, weight = 0;
	for (; first > 0; first--) {
		const struct uvSegmentInfo *older = &(*segments)[first - 1];
		weight += weigh(folder, older);
		if (first < closed && older->end_index <= saved && weight > log_in_memory()) {
			break;
		}
	}
	*count -= first;
	memmove(*segments, *segments + first, *count * sizeof **segments);
	return 0;
}
