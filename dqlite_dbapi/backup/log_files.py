"""Finds an entry in the files of a log while libdqlite writes, closes and cuts them.

Backups, archives and members that copy all read a log this way. An open segment does not say which
entries it has: they follow those of the segments before it. So these have to be complete, and the
list of segments has to be the same after the reading as before.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import zip_longest
from typing import Any, NamedTuple, Protocol

from dqlite_dbapi.backup.checkpoint_file import decode_mark
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.membership import MARK
from dqlite_dbapi.wire import log
from dqlite_dbapi.wire.log import VERSION_SIZE, Entry, Segment, Segments


class Damaged(ValueError):
    """A member's file cannot be used: `file` is its name, and `how` says what is wrong with it."""

    def __init__(self, file: str, how: str) -> None:
        super().__init__(f"{file} is damaged: {how}")
        self.file, self.how = file, how


class LogFiles(Protocol):
    """The files of a member's directory."""

    def names(self) -> Flow[Iterable[str]]:
        """Return their names."""

    def read(self, name: str, start: int, size: int | None) -> Flow[bytes]:
        """Return at least `size` bytes from `start` on, or all; none if there is no such file."""


class Place(NamedTuple):
    """Where a batch begins in a segment, and its first entry."""

    offset: int
    entry: int


class Piece(NamedTuple):
    """A segment from `place` on; `content` begins VERSION_SIZE bytes before that.

    `first`: the segment's first entry. `last`: its last one, None if it is open.
    """

    name: str
    first: int
    last: int | None
    place: Place
    content: bytes

    def batches(self, checksum: log.Checksum = log.checksum) -> Iterator[tuple[Place, list[Entry]]]:
        """Yield the intact batches, each with the place behind it.

        Then raises `Damaged` if a closed segment lacks entries. The end of an open one may be a
        write that is under way, so only those who know how far the log goes can judge it.
        """
        place, start = self.place, self.place.offset - VERSION_SIZE
        for end, entries in log.read_batches(self.content, place.entry, checksum):
            place = Place(start + end, entries[-1].index + 1)
            yield place, entries
        if self.last not in (None, place.entry - 1):
            raise self.damaged(place.entry - 1)

    def entries(self, checksum: log.Checksum = log.checksum) -> Iterator[Entry]:
        """Yield the entries of `batches`."""
        for _, entries in self.batches(checksum):
            yield from entries

    def end(self, checksum: log.Checksum = log.checksum) -> Place:
        """Return the place behind the last of `batches`."""
        return max((place for place, _ in self.batches(checksum)), default=self.place)

    def damaged(self, last: int) -> Damaged:
        """Return the error for a segment whose intact entries end too early, with `last`."""
        return Damaged(self.name, f"it has no intact entry after {last}")


def read_mark(files: LogFiles) -> Flow[dict[str, Any]]:
    """Return the values of the base's mark, none if there is no base yet; or raise `Damaged`."""
    content = yield from files.read(MARK, 0, None)
    if not content:
        if not {MARK, "base/0"}.intersection((yield from files.names())):
            return {}
        # A member writes its first mark before its first database, perhaps just now.
        content = yield from files.read(MARK, 0, None)
    try:
        return decode_mark(content)
    except ValueError as error:
        raise Damaged(MARK, str(error) if content else "it is missing or empty") from None


def from_its_start(_name: str, first: int) -> Place:
    """Return the place of the first batch."""
    return Place(VERSION_SIZE, first)


def read_piece(
    files: LogFiles,
    entry: int,
    *,
    find: Callable[[Iterable[str]], Segments] = Segments.of,
    begin: Callable[[str, int], Place] = from_its_start,
    checksum: log.Checksum = log.checksum,
) -> Flow[Piece | None]:
    """Read the segment that has `entry`, or is going to; None if the log no longer has it.

    Only committed entries of it are certain to stay. `find` chooses the segments among the names.
    `begin` says where to begin in a segment, given its name and first entry. An open segment that
    is damaged stands for those behind it, whose entries cannot be counted. Raises `Damaged` if the
    mark is needed and damaged.
    """

    def read(name: str, first: int, last: int | None) -> Flow[Piece]:
        place = begin(name, first)
        start = place.offset - VERSION_SIZE
        content = more = yield from files.read(name, start, None)
        # Reading an open segment stops at a stretch of zeros, but a transaction may have one.
        while last is None and more and log.batches_end(content, checksum) >= len(content):
            more = yield from files.read(name, start + len(content), None)
            content += more
        return Piece(name, first, last, place, content)

    def read_open(names: list[str], first: int) -> Flow[Piece]:
        piece = Piece("", first, None, Place(VERSION_SIZE, first), b"")
        for name, following in zip_longest(names, names[1:]):
            # In this order: a segment is full once the next one has something, but may stay open.
            head = (yield from files.read(following, 0, VERSION_SIZE)) if following else b""
            piece = yield from read(name, first, None)
            if not head[:VERSION_SIZE].strip(b"\0"):
                break
            size, count = log.intact(piece.content, checksum)
            first = piece.place.entry + count
            if first > entry or piece.content[size:].strip(b"\0"):
                break
        return piece

    after = find((yield from files.names()))
    while True:
        before = after
        found = [each for each in before.closed if each.first <= entry <= each.last]
        piece = None
        if found:
            piece = yield from read(found[-1].name, found[-1].first, found[-1].last)
        elif entry > (last := (yield from _last_closed(files, before.closed))):
            piece = yield from read_open(before.opened, last + 1)
        after = find((yield from files.names()))
        if found[-1] in after.closed if found else after == before:
            return piece


def _last_closed(files: LogFiles, closed: list[Segment]) -> Flow[int]:
    """Return the last entry before the open segments."""
    return closed[-1].last if closed else int((yield from read_mark(files)).get("index", 0))
