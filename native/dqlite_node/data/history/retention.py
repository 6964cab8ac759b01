"""The retention policy: how much disk space the history may use, and which files to delete.

By default the history has 1 GiB, and on top of that what large transactions have left in it: a
migration replaces several times the size of its database, and that is when people want to go back.
With any limit, it has at most half of the space that the member does not need.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from dqlite_node.data.directory.contents import MIB, disk_space
from dqlite_node.data.directory.file_names import BASE

MAX_BYTES = 2**30  #: bytes, by default; less on a small disk
FACTOR = 10  #: large transactions may add this multiple of the databases' size to the default
LARGE_UNDO = 2**25  #: bytes of old pages, beyond which they are those of a large transaction
_DISK_DIVISOR = 10  #: on a small disk, the default is its size divided by this
UNDO = "before"
LANDMARKS = "landmarks"
LOG = "log"
SEGMENT = "segment"
CHUNKED = "parts"
REMOVED = "removed"
_NAME = re.compile(
    rf"(\d{{16}})-(\d{{16}})\.(?:\d+\.)?({UNDO}|{LANDMARKS}|{LOG}|{SEGMENT}|{CHUNKED}|{REMOVED})"
    r"(?:\.sums)?"
)
NO_SPACE = "the member's disk was too full; the history uses at most half of the free space"


class KeptFile(NamedTuple):
    """A file of the history, for the entries from `first` to `last`, and its size in bytes."""

    first: int
    last: int
    kind: str
    path: Path
    size: int

    @classmethod
    def of(cls, path: Path) -> KeptFile | None:
        """Describe a file. Returns None if its name has no range of entries."""
        match = _NAME.fullmatch(path.name)
        if match is None:
            return None
        return cls(int(match[1]), int(match[2]), match[3], path, path.stat().st_size)

    @property
    def is_large(self) -> bool:
        """Whether it is there because of a large transaction."""
        return self.kind == CHUNKED or (self.kind == UNDO and self.size > LARGE_UNDO)

    @property
    def age(self) -> tuple[int, int]:
        """Sort key, oldest first. An undo file is useless without the log after its first entry."""
        if self.kind in (UNDO, REMOVED):
            return self.first + 1, self.kind == REMOVED
        return self.last, 2


class Retention:
    """The size limits of one member's history."""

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
        """Return the maximum size that the disk allows, for a history of currently `used` bytes.

        `growth`: bytes that the member is about to need.
        """
        space = disk_space(self._directory, self._min_free)
        return max((used + space.free - space.limit - growth) // 2, 0)

    def excess(
        self, kept: Sequence[KeptFile], allowed: int, max_files: int
    ) -> Iterator[tuple[KeptFile, str]]:
        """Yield the files that have to go, oldest first like `kept`, each with the reason."""
        used = sum(each.size for each in kept)
        large = sum(each.size for each in kept if each.is_large)
        count = sum(not each.is_large for each in kept)

        disk = os.statvfs(self._directory)
        limit = self._limit or min(MAX_BYTES, disk.f_frsize * disk.f_blocks // _DISK_DIVISOR)
        extra = FACTOR * self._size(kept) if large and not self._limit else 0

        for each in kept:
            if used - min(large, extra) > limit:
                more = f", and {FACTOR} times the databases' size" if large > extra > 0 else ""
                yield each, f"the history may have {limit / MIB:.0f} MiB{more} (kept_history)"
            elif used > allowed:
                yield each, NO_SPACE
            elif count > max_files:
                yield each, "the history had too many files"
            else:
                return

            used -= each.size
            if each.is_large:
                large -= each.size
            else:
                count -= 1

    def _size(self, kept: Sequence[KeptFile]) -> int:
        """Return the size of the databases or, if they have shrunk, of the largest undo file."""
        files = (each for each in (self._directory / BASE).glob("*") if each.name.isdecimal())
        undo_sizes = (each.size for each in kept if each.kind == UNDO)
        return max([sum(each.stat().st_size for each in files), *undo_sizes])
