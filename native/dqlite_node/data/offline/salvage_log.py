"""Drops the damaged end of a log, so that libdqlite can load what comes before it.

libdqlite refuses to start from a damaged log. Most members then get everything from the others, but
a sole member has nobody else.
"""

from __future__ import annotations

import os
from pathlib import Path

from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire.log import Segment
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import corrupt_segments
from dqlite_node.data.directory.file_errors import read_whole
from dqlite_node.data.directory.file_names import METADATA_FILES
from dqlite_node.data.log.segments import METADATA, closed_segments, intact, open_segments
from dqlite_node.data.log.snapshots import newest_snapshot


def drop_damaged(directory: Path) -> list[str]:
    """Shorten the log to what is intact; returns the names of the files that lost something.

    Files that libdqlite has renamed as corrupt are among them. Damaged files whose entries are all
    in the databases are not: they are removed, and nothing is lost.
    """
    lost = corrupt_segments(directory)
    for path in lost:
        path.unlink()
    Base(directory).forget_committed()
    names = [path.name for path in lost] + _shorten(directory)
    return names + Base(directory).accept_damage()


def restore_metadata(directory: Path, term: int) -> None:
    """Write the file that libdqlite needs beside a log, with the term of the log's last entry.

    The member's vote is lost, so nobody else may have voted in this term: the member is alone.
    """
    write_file(directory / METADATA_FILES[0], METADATA.pack(1, 1, term, 0))


def _shorten(directory: Path) -> list[str]:
    closed = [segment.path for segment in closed_segments(directory)]
    ends = [segment.last for segment in closed_segments(directory)]
    opened = open_segments(directory)
    segments = [*closed, *opened]

    snapshot = newest_snapshot(directory)
    saved = max(snapshot[0] if snapshot else 0, Base(directory).checkpoint.index)
    reached = saved

    if opened and ends and ends[-1] < saved and not newest_snapshot(directory):
        # The last closed ones are lost, without which nobody knows what entries follow.
        names = [path.name for path in opened if intact(read_whole(path))[1]]
        for path in opened:
            path.unlink()
        return names + _shorten(directory)

    for number, path in enumerate(segments):
        content = read_whole(path)
        size, entries = intact(content)
        if path in closed:
            first, last = map(int, path.name.split("-"))
            if first > reached + 1:  # the file before it is lost
                entries = 0
            reached = max(reached, last)
            is_whole = entries == last - first + 1
            kept = directory / Segment.name_of(first, first + entries - 1)
            if not is_whole and last <= saved:
                # The databases have these entries. Without the earlier segments the log has no gap.
                for covered in segments[: number + 1]:
                    covered.unlink(missing_ok=True)
                continue
        else:
            is_whole = not content[size:].strip(b"\0")
            kept = path

        if not is_whole:
            os.truncate(path, size)
            path.rename(kept)
            if not entries:
                kept.unlink()
            for later in segments[number + 1 :]:
                later.unlink()
            return [each.name for each in segments[number:]]
    return []
