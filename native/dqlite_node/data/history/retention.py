"""How much of the disk a member's history may take, and which of its files have to go.

By default the history has 1 GiB, and on top of that what large transactions have left in it: a
migration replaces several times the size of its database, and that is when people want to go back.
With any limit, it has at most half of the room that the member does not need.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from dqlite_node.data.directory.contents import MIB, disk_space
from dqlite_node.data.directory.state_files import BASE

MAX_BYTES = 2**30  #: bytes, by default; less on a small disk
TIMES = 10  #: large transactions may add so many times the size of the databases to the default
LARGE_STEP = 2**25  #: bytes of old pages, beyond which they are those of a large transaction
_SHARE = 10  #: the part of the disk that is the default on a small one
BEFORE, LANDMARKS, LOG, SEGMENT = "before", "landmarks", "log", "segment"
PARTS, REMOVED = "parts", "removed"
_NAME = re.compile(
    rf"(\d{{16}})-(\d{{16}})\.(?:\d+\.)?({BEFORE}|{LANDMARKS}|{LOG}|{SEGMENT}|{PARTS}|{REMOVED})"
    r"(?:\.sums)?"
)
NO_ROOM = "the member's disk was too full; the history uses at most half of the free space"


class Kept(NamedTuple):
    """A file of the history, for the entries from `first` to `last`, and its size in bytes."""

    first: int
    last: int
    kind: str
    path: Path
    size: int

    @classmethod
    def of(cls, path: Path) -> Kept | None:
        """Describe a file; None if its name has no entries."""
        match = _NAME.fullmatch(path.name)
        return match and cls(int(match[1]), int(match[2]), match[3], path, path.stat().st_size)

    @property
    def is_large(self) -> bool:
        """Whether it is there because of a large transaction."""
        return self.kind == PARTS or (self.kind == BEFORE and self.size > LARGE_STEP)

    @property
    def age(self) -> tuple[int, int]:
        """Sorts the oldest first. A step is of no use without the log after its first entry."""
        if self.kind in (BEFORE, REMOVED):
            return self.first + 1, self.kind == REMOVED
        return self.last, 2


class Room:
    """The limits of one member's history."""

    def __init__(self, directory: Path, limit: int | None, min_free: int | None) -> None:
        """See `History` for the arguments."""
        self._directory = directory
        self._limit = limit
        self._min_free = min_free

    @property
    def is_short(self) -> bool:
        """Whether the disk is so full that the member may have to stop."""
        return not disk_space(self._directory, self._min_free).is_enough

    def allowed(self, used: int, growth: int = 0) -> int:
        """Return the bytes that the disk allows a history which has `used` now.

        `growth`: bytes that the member is about to need.
        """
        space = disk_space(self._directory, self._min_free)
        return max((used + space.free - space.limit - growth) // 2, 0)

    def excess(
        self, kept: Sequence[Kept], allowed: int, most_files: int
    ) -> Iterator[tuple[Kept, str]]:
        """Yield the files that have to go, oldest first like `kept`, each with the reason."""
        used = sum(each.size for each in kept)
        large = sum(each.size for each in kept if each.is_large)
        count = sum(not each.is_large for each in kept)
        disk = os.statvfs(self._directory)
        limit = self._limit or min(MAX_BYTES, disk.f_frsize * disk.f_blocks // _SHARE)
        extra = TIMES * self._size(kept) if large and not self._limit else 0
        for each in kept:
            if used - min(large, extra) > limit:
                more = f", and {TIMES} times the databases' size" if large > extra > 0 else ""
                yield each, f"the history may have {limit / MIB:.0f} MiB{more} (kept_history)"
            elif used > allowed:
                yield each, NO_ROOM
            elif count > most_files:
                yield each, "the history had too many files"
            else:
                return
            used -= each.size
            large -= each.size if each.is_large else 0
            count -= not each.is_large

    def _size(self, kept: Sequence[Kept]) -> int:
        """Return the size of the databases; or what a step has replaced, if they have shrunk."""
        files = (each for each in (self._directory / BASE).glob("*") if each.name.isdecimal())
        steps = (each.size for each in kept if each.kind == BEFORE)
        return max([sum(each.stat().st_size for each in files), *steps])
