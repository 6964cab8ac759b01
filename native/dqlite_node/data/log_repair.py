"""Removes what a kill or a power cut has left in a log, before libdqlite misreads or refuses it.

No entry goes that the member has acknowledged: what cannot be such a leftover is damage.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi import Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import read_batches, read_transaction
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.damage import damaged, read_whole
from dqlite_node.data.directory import read_cluster, read_identity
from dqlite_node.data.log import closed_segments, intact, open_segments
from dqlite_node.data.log_reader import LocalFiles
from dqlite_node.data.snapshots import newest_snapshot
from dqlite_node.data.whole_log import SegmentEnd, list_open

_VERSION = (1).to_bytes(8, "little")  #: the first bytes of a segment
#: Matches where a segment would begin whose first batch has one entry, as a leader's batches have.
_BEFORE_BATCH = re.compile(rb"(?=.{16}\x01\x00{7})", re.DOTALL)

_log = get_logger("dqlite_node")


class _Torn(NamedTuple):
    """An open segment that has something else than zeros after its `size` intact bytes."""

    path: Path
    size: int

    def error(self) -> Exception:
        return damaged(self.path, f"it has no intact entry after byte {self.size}")

    def is_damaged(self) -> bool:
        """Whether no interrupted write explains it."""
        directory, content = self.path.parent, read_whole(self.path)
        if SegmentEnd(self.path.name, content, list_open(LocalFiles(directory))).is_damaged:
            return True
        # A follower may get many committed entries in one write. A sole member commits only what
        # its own disk has.
        return _is_alone(directory) and _shows_commit(memoryview(content)[self.size :])


def repair_log(
    directory: Path, saved: int, acknowledged: int, *, drops_damage: bool = False
) -> None:
    """Make the segments one log; sync the directory afterwards. NodeStartError for damage.

    `saved`: the last entry that the databases' files have. `acknowledged`: one that is known to
    have been on the disk, or 0. `drops_damage`: also cut off an end that no power cut explains.
    """
    _drop_twins(directory, saved)
    saved = max(saved, (newest_snapshot(directory) or (0,))[0])
    closed = closed_segments(directory)
    if closed and closed[0].first > 1 and not saved:
        raise damaged(directory, "the file base/mark is missing, or the beginning of its log")
    last = saved
    for segment in closed:
        if segment.first > last + 1:
            raise _lost(directory, last + 1, segment.first - 1)
        last = max(last, segment.last)
    count, torn = _read_open_segments(directory)
    if count:
        last = (closed[-1].last if closed else saved) + count
    needed = max(saved, acknowledged)
    if 0 < last < needed:
        raise torn.error() if torn else _lost(directory, last + 1, needed)
    if torn:
        if not drops_damage and torn.is_damaged():
            raise torn.error()
        _log.warning("%s ends in an unfinished write, dropped from byte %d", torn.path, torn.size)
        os.truncate(torn.path, torn.size)
    if closed and closed[-1].last < saved and not count:
        for segment in closed:  # as libdqlite does when a leader has sent it a snapshot
            segment.path.unlink()


def _is_alone(directory: Path) -> bool:
    own, members = read_identity(directory), read_cluster(directory)
    return own is not None and [(each.id, each.role) for each in members] == [(own.id, Role.VOTER)]


def _shows_commit(rest: memoryview) -> bool:
    """Whether the intact batches behind a broken one show that it was committed.

    A leader writes the next transaction of a database only when the last one is committed.
    """
    commits = Counter[str]()
    for match in _BEFORE_BATCH.finditer(rest):
        _, entries = next(read_batches(rest[match.start() :], 0, checksum), (0, []))
        transactions = filter(None, map(read_transaction, entries))
        commits.update(each.database for each in transactions if each.pages and each.commits)
    return any(count > 1 for count in commits.values())


def _lost(directory: Path, first: int, last: int) -> Exception:
    names = ", ".join([f"{first:016}-*", *(each.name for each in open_segments(directory))])
    return damaged(directory, f"no file of its log has the entries {first} to {last}; see {names}")


def _drop_twins(directory: Path, saved: int) -> None:
    """Keep one of two segments with the same first entry.

    To take entries back, libdqlite writes the shorter one, and then removes the longer one and
    those after it. Until then the member has not answered its new leader, so both ways are right:
    it has the old log as far as that is left, or it has cut it.
    """
    closed = closed_segments(directory)
    firsts = {each.first for each in closed}
    for shorter, longer in pairwise(closed):
        if shorter.first != longer.first:
            continue
        if longer.last + 1 in firsts and shorter.last + 1 not in firsts:
            shorter.path.unlink(missing_ok=True)
            continue
        if saved > shorter.last:  # an earlier version has gone on with both
            _log.error(
                "%s has entries that were never committed, and the databases may have them: stop"
                " the member, move its directory away, and start it again to copy those of others",
                longer.path,
            )
        longer.path.unlink()


def _read_open_segments(directory: Path) -> tuple[int, _Torn | None]:
    """Return the number of their entries, and where a write seems not to have ended."""
    entries, torn = 0, None
    for path in open_segments(directory):
        content = read_whole(path)
        size, count = intact(content)
        if count and torn:  # the next write begins when the last one has ended
            raise torn.error()
        entries += count
        if not torn and (content[size:] if count else content.removeprefix(_VERSION)).strip(b"\0"):
            torn = _Torn(path, size if count else 0)
    return entries, torn
