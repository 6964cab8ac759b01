"""Cleans up a log after a kill or a power cut, before libdqlite misreads or refuses it.

Acknowledged entries are never removed: whatever a crash cannot explain is reported as damage.
"""

from __future__ import annotations

import os
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi import Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.data.directory.contents import read_cluster, read_identity
from dqlite_node.data.directory.file_errors import damaged, read_whole
from dqlite_node.data.log.segments import closed_segments, intact, open_segments
from dqlite_node.data.log.snapshots import newest_snapshot
from dqlite_node.data.log.torn_write import may_be_torn

_VERSION = (1).to_bytes(8, "little")  #: the first bytes of a segment

_log = get_logger("dqlite_node")


class _Torn(NamedTuple):
    """An open segment with non-zero bytes after its `size` intact ones."""

    path: Path
    size: int

    def error(self) -> Exception:
        return damaged(self.path, f"it has no intact entry after byte {self.size}")

    def is_damaged(self) -> bool:
        """Whether no interrupted write explains it."""
        own = read_identity(self.path.parent)
        members = read_cluster(self.path.parent)
        voters = [each.id for each in members if each.role == Role.VOTER]
        is_sole_voter = own is not None and voters == [own.id]
        start = max(self.size, len(_VERSION))
        return not may_be_torn(read_whole(self.path), start, is_sole_voter=is_sole_voter)


def repair_log(
    directory: Path, saved: int, acknowledged: int, *, drops_damage: bool = False
) -> None:
    """Make the segments contiguous. The caller syncs the directory.

    `saved`: the last entry that the databases' files have. `acknowledged`: one that is known to
    have been on the disk, or 0. `drops_damage`: also cut off an end that no power cut explains.
    Raises NodeStartError if the log is damaged.
    """
    _drop_duplicates(directory, saved)
    if snapshot := newest_snapshot(directory):
        saved = max(saved, snapshot[0])

    closed = closed_segments(directory)
    if closed and closed[0].first > 1 and not saved:
        raise damaged(directory, "the file base/mark is missing, or the beginning of its log")

    last = saved
    for segment in closed:
        if segment.first > last + 1:
            raise _gap_error(directory, last + 1, segment.first - 1)
        last = max(last, segment.last)

    count, torn = _read_open_segments(directory)
    if count:
        last = (closed[-1].last if closed else saved) + count
    needed = max(saved, acknowledged)
    if 0 < last < needed:
        raise torn.error() if torn else _gap_error(directory, last + 1, needed)

    if torn:
        if not drops_damage and torn.is_damaged():
            raise torn.error()
        _log.warning("%s ends in an unfinished write, dropped from byte %d", torn.path, torn.size)
        os.truncate(torn.path, torn.size)

    if closed and closed[-1].last < saved and not count:
        for segment in closed:  # as libdqlite does when a leader has sent it a snapshot
            segment.path.unlink()


def _gap_error(directory: Path, first: int, last: int) -> Exception:
    names = ", ".join([f"{first:016}-*", *(each.name for each in open_segments(directory))])
    return damaged(directory, f"no file of its log has the entries {first} to {last}; see {names}")


def _drop_duplicates(directory: Path, saved: int) -> None:
    """Keep only one of two segments that have the same first entry.

    To truncate the log, libdqlite writes the shorter segment, then removes the longer one and all
    later ones. Until then the member has not answered its new leader, so either state is valid:
    what remains of the old log, or the truncated one.
    """
    closed = closed_segments(directory)
    firsts = {each.first for each in closed}
    for shorter, longer in pairwise(closed):
        if shorter.first != longer.first:
            continue
        if longer.last + 1 in firsts and shorter.last + 1 not in firsts:
            shorter.path.unlink(missing_ok=True)
            continue

        if saved > shorter.last:  # the log was continued with both
            _log.error(
                "%s has entries that were never committed, and the databases may have them: stop"
                " the member, move its directory away, and start it again to copy those of others",
                longer.path,
            )
        longer.path.unlink()


def _read_open_segments(directory: Path) -> tuple[int, _Torn | None]:
    """Return the number of their entries, and where a write seems not to have ended."""
    entries = 0
    torn = None
    for path in open_segments(directory):
        content = read_whole(path)
        size, count = intact(content)
        if count and torn:  # the next write begins when the last one has ended
            raise torn.error()
        entries += count

        if not torn:
            rest = content[size:] if count else content.removeprefix(_VERSION)
            if rest.strip(b"\0"):
                torn = _Torn(path, size if count else 0)
    return entries, torn
