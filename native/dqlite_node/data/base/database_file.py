"""One file of the base, with the checksums of its pages beside it, 4 bytes each."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from itertools import groupby
from pathlib import Path

from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire.log import PAGE, is_tombstone, listed_pages
from dqlite_node.binding.libdqlite import page_sums
from dqlite_node.data.directory.file_errors import read_whole, reading

TOGETHER = 256  #: pages in one write
UNSYNCED = 1 << 20  #: Sync after this many bytes, so that writes of the log are not delayed.


def sums_of(path: Path) -> Path:
    """Return the path of the checksums of a database file."""
    return path.with_name(f"{path.name}.sums")


def file_size(path: Path) -> int:
    """Return the size of a file in bytes; 0 if it is missing."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


class DatabaseFile:
    """A file of the base with the checksums of its pages; it is on disk after the `with` block."""

    def __init__(self, path: Path) -> None:
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        self._files = [os.open(each, flags, 0o600) for each in (path, f"{path}.sums")]
        self._unsynced = 0

    def write(self, number: int, content: bytes) -> None:
        """Write some pages; `number` is that of the first, beginning with 1."""
        pages, sums = self._files
        _write_all(pages, content, (number - 1) * PAGE)
        _write_all(sums, page_sums(content), (number - 1) * 4)
        self._unsynced += len(content)
        if self._unsynced >= UNSYNCED:
            os.fdatasync(pages)
            self._unsynced = 0

    def write_pages(self, numbers: Sequence[int], pages: Mapping[int, memoryview]) -> None:
        """Write those of `pages` that have these numbers, which ascend."""
        # Neighbours have the same difference between their numbers and their places.
        for _, run in groupby(enumerate(numbers), key=lambda each: each[1] - each[0]):
            together = [number for _, number in run]
            for start in range(0, len(together), TOGETHER):
                some = together[start : start + TOGETHER]
                self.write(some[0], b"".join(pages[number] for number in some))

    def begin_sync(self) -> None:
        """Let the system begin to write, so that one commit of its journal serves several files."""
        for file in self._files:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

    @staticmethod
    def remove(path: Path) -> None:
        """Delete a file and its checksums, where they exist."""
        path.unlink(missing_ok=True)
        sums_of(path).unlink(missing_ok=True)

    @staticmethod
    def is_tombstone(path: Path) -> bool:
        """Whether a file is all that a removed database leaves, and intact."""
        try:
            if path.stat().st_size != PAGE:
                return False
            page, sums = path.read_bytes(), sums_of(path).read_bytes()
        except OSError:
            return False  # whoever loads the file names the error
        return page.startswith(b"SQLite") and is_tombstone(page) and page_sums(page) == sums

    @staticmethod
    def is_short(path: Path) -> bool:
        """Whether a file is missing, or has fewer pages than its first one says."""
        try:
            with path.open("rb", buffering=0) as file:
                listed = listed_pages(file.read(32))
                return os.fstat(file.fileno()).st_size < max(listed, 1) * PAGE
        except FileNotFoundError:
            return True

    @staticmethod
    def accept_damage(path: Path) -> list[int]:
        """Make the checksums those of the pages; return the numbers of pages that had others."""
        sums_path = sums_of(path)
        stored = read_whole(sums_path) if sums_path.exists() else b""
        actual = bytearray()
        with reading(path), path.open("r+b") as file:
            first = file.read(PAGE)
            listed = listed_pages(first)
            if listed and page_sums(first) == stored[:4]:  # no member starts with another size
                file.truncate(listed * PAGE)
            file.seek(0)
            while part := file.read(TOGETHER * PAGE):
                actual += page_sums(part.ljust(-(-len(part) // PAGE) * PAGE, b"\0"))
        if stored == actual:
            return []
        write_file(sums_path, bytes(actual))
        places = range(0, max(len(stored), len(actual)), 4)
        return [at // 4 + 1 for at in places if stored[at : at + 4] != actual[at : at + 4]]

    def resize(self, count: int) -> None:
        """Set the number of pages. SQLite does not write unused ones at the end: they are zeros."""
        for file, size in zip(self._files, (PAGE, 4), strict=True):
            os.ftruncate(file, count * size)

    def __enter__(self) -> DatabaseFile:
        return self

    def __exit__(self, *_exception: object) -> None:
        try:
            for file in self._files:
                os.fsync(file)
        finally:
            for file in self._files:
                os.close(file)


def _write_all(file: int, content: bytes, offset: int) -> None:
    view = memoryview(content)
    while view:
        size = os.pwrite(file, view, offset)
        view, offset = view[size:], offset + size
