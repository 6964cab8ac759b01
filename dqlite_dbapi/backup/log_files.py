"""Finds an entry in the files of a log while libdqlite writes, closes and cuts them.

Backups, archives and members that copy all read a log this way. An open segment does not say which
entries it has: they follow those of the segments before it. So these have to be complete, and the
list of segments has to be the same after the reading as before.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import NamedTuple, Protocol

from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.membership import MARK
from dqlite_dbapi.wire import log
from dqlite_dbapi.wire.log import VERSION_SIZE, Segment, Segments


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
    `begin` says where to begin in a segment, given its name and first entry.
    """

    def read(name: str, first: int, last: int | None) -> Flow[Piece]:
        place = begin(name, first)
        content = yield from files.read(name, place.offset - VERSION_SIZE, None)
        return Piece(name, first, last, place, content)

    def read_open(names: list[str], first: int) -> Flow[Piece]:
        piece = Piece("", first, None, Place(VERSION_SIZE, first), b"")
        for name, following in zip_longest(names, names[1:]):
            # In this order: a segment is full once the next one has something, but may stay open.
            head = (yield from files.read(following, 0, VERSION_SIZE)) if following else b""
            piece = yield from read(name, first, None)
            if not head[:VERSION_SIZE].strip(b"\0"):
                break
            first = piece.place.entry + log.intact(piece.content, checksum)[1]
            if first > entry:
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
    if closed:
        return closed[-1].last
    mark = yield from files.read(MARK, 0, None)
    return int(json.loads(mark)["index"]) if mark else 0
