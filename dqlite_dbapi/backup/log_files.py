"""Finds an entry in the Raft log's files while libdqlite writes, closes and compacts them.

Backups, archives and resyncs all read a log this way. An open segment does not record the indexes
of its entries: they follow those of the previous segments. So these have to be complete, and the
list of segments must not change during the read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import zip_longest
from typing import Any, NamedTuple, Protocol

from dqlite_dbapi.backup.checkpoint_file import decode_checkpoint
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import CHECKPOINT
from dqlite_dbapi.wire import log
from dqlite_dbapi.wire.log import VERSION_SIZE, Entry, Segment, Segments


class Damaged(ValueError):
    """A member's file cannot be used: `file` is its name, and `reason` says what is wrong."""

    def __init__(self, file: str, reason: str) -> None:
        super().__init__(f"{file} is damaged: {reason}")
        self.file = file
        self.reason = reason


class LogFiles(Protocol):
    """The files of a member's directory."""

    def names(self) -> Flow[Iterable[str]]:
        """Return their names."""

    def read(self, name: str, start: int, size: int | None) -> Flow[bytes]:
        """Return at least `size` bytes from `start` on, or all. A missing file gives no bytes."""


class BatchPosition(NamedTuple):
    """The offset of a batch in its segment, and the index of its first entry."""

    offset: int
    entry: int


class SegmentData(NamedTuple):
    """A segment from `position` on; `content` begins VERSION_SIZE bytes before that.

    `first`: the segment's first entry. `last`: its last one, None if it is open.
    """

    name: str
    first: int
    last: int | None
    position: BatchPosition
    content: bytes

    def batches(
        self, checksum: log.Checksum = log.checksum
    ) -> Iterator[tuple[BatchPosition, list[Entry]]]:
        """Yield the intact batches, each with the position after it.

        Then raises `Damaged` if a closed segment lacks entries. The end of an open one may be a
        write that is under way, so only a caller that knows the log's last index can judge it.
        """
        position = self.position
        start = self.position.offset - VERSION_SIZE
        for end, entries in log.read_batches(self.content, position.entry, checksum):
            position = BatchPosition(start + end, entries[-1].index + 1)
            yield position, entries

        if self.last not in (None, position.entry - 1):
            raise self.damaged(position.entry - 1)

    def entries(self, checksum: log.Checksum = log.checksum) -> Iterator[Entry]:
        """Yield the entries of `batches`."""
        for _, entries in self.batches(checksum):
            yield from entries

    def end(self, checksum: log.Checksum = log.checksum) -> BatchPosition:
        """Return the position after the last intact batch."""
        return max((position for position, _ in self.batches(checksum)), default=self.position)

    def damaged(self, last: int) -> Damaged:
        """Return the error for a segment whose intact entries end too early, with `last`."""
        return Damaged(self.name, f"it has no intact entry after {last}")


def read_checkpoint(files: LogFiles) -> Flow[dict[str, Any]]:
    """Return the checkpoint record, which is empty if there is no base yet.

    Raises `Damaged` if the record is invalid, or missing although there is a base.
    """
    content = yield from files.read(CHECKPOINT, 0, None)
    if not content:
        if not {CHECKPOINT, "base/0"}.intersection((yield from files.names())):
            return {}
        # A member writes its first record before its first database, perhaps just now.
        content = yield from files.read(CHECKPOINT, 0, None)

    try:
        return decode_checkpoint(content)
    except ValueError as error:
        raise Damaged(CHECKPOINT, str(error) if content else "it is missing or empty") from None


def first_batch(_name: str, first: int) -> BatchPosition:
    """Return the position of a segment's first batch."""
    return BatchPosition(VERSION_SIZE, first)


def read_segment_at(
    files: LogFiles,
    entry: int,
    *,
    find: Callable[[Iterable[str]], Segments] = Segments.of,
    begin: Callable[[str, int], BatchPosition] = first_batch,
    checksum: log.Checksum = log.checksum,
) -> Flow[SegmentData | None]:
    """Read the segment that has `entry`, or will have it. Return None if it was compacted away.

    Only its committed entries are final. `find` chooses the segments among the names.
    `begin` says where to begin in a segment, given its name and first entry. An open segment that
    is damaged is returned in place of later ones, whose entries cannot be counted. Raises `Damaged`
    if the checkpoint record is needed and damaged.
    """

    def read(name: str, first: int, last: int | None) -> Flow[SegmentData]:
        position = begin(name, first)
        start = position.offset - VERSION_SIZE
        content = more = yield from files.read(name, start, None)
        # Reading an open segment stops at a run of zeros, but a transaction may have one.
        while last is None and more and log.batches_end(content, checksum) >= len(content):
            more = yield from files.read(name, start + len(content), None)
            content += more
        return SegmentData(name, first, last, position, content)

    def read_open(names: list[str], first: int) -> Flow[SegmentData]:
        segment = SegmentData("", first, None, BatchPosition(VERSION_SIZE, first), b"")
        for name, next_name in zip_longest(names, names[1:]):
            # In this order: a segment is full once the next one has something, but may stay open.
            head = (yield from files.read(next_name, 0, VERSION_SIZE)) if next_name else b""
            segment = yield from read(name, first, None)
            if not head[:VERSION_SIZE].strip(b"\0"):
                break

            size, count = log.intact(segment.content, checksum)
            first = segment.position.entry + count
            if first > entry or segment.content[size:].strip(b"\0"):
                break
        return segment

    after = find((yield from files.names()))
    while True:
        before = after
        closed = [each for each in before.closed if each.first <= entry <= each.last]
        segment = None
        if closed:
            segment = yield from read(closed[-1].name, closed[-1].first, closed[-1].last)
        else:
            last = yield from _last_closed(files, before.closed)
            if entry > last:
                segment = yield from read_open(before.opened, last + 1)

        # libdqlite may have closed or removed segments during the read. Then read again.
        after = find((yield from files.names()))
        is_unchanged = closed[-1] in after.closed if closed else after == before
        if is_unchanged:
            return segment


def _last_closed(files: LogFiles, closed: list[Segment]) -> Flow[int]:
    """Return the last entry before the open segments."""
    if closed:
        return closed[-1].last
    checkpoint = yield from read_checkpoint(files)
    return int(checkpoint.get("index", 0))
