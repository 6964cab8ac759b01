"""Writes a database file of the base, and its page checksums (4 bytes each) in `N.sums`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from itertools import groupby
from pathlib import Path

from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire.log import PAGE, is_tombstone, listed_pages
from dqlite_node.binding.libdqlite import page_sums, write_back
from dqlite_node.data.directory.file_errors import read_whole, reading

BATCH_PAGES = 256  #: pages in one write
SYNC_BYTES = 1 << 20  #: Sync after this many bytes, so that writes of the log are not delayed.
#: Scattered writes behind which a commit may have to wait. A cloud volume takes 3,000 a second.
MAX_QUEUED_WRITES = 12


def sums_of(path: Path) -> Path:
    """Return the path of the checksums of a database file."""
    return path.with_name(f"{path.name}.sums")


def file_size(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it is missing."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


class DatabaseFile:
    """A database file and its checksums, open for writing. Leaving the `with` block syncs both."""

    def __init__(self, path: Path) -> None:
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        self._files = [os.open(each, flags, 0o600) for each in (path, f"{path}.sums")]
        self._unsynced = 0  # bytes
        self._queued_writes = 0

    def write(self, number: int, content: bytes) -> None:
        """Write consecutive pages, starting at page `number` (counted from 1)."""
        pages, sums = self._files
        _write_all(pages, content, (number - 1) * PAGE)
        _write_all(sums, page_sums(content), (number - 1) * 4)

        self._unsynced += len(content)
        self._queued_writes += 1
        if self._unsynced >= SYNC_BYTES:
            os.fdatasync(pages)
            self._unsynced = 0
            self._queued_writes = 0
        elif self._queued_writes >= MAX_QUEUED_WRITES:
            write_back(pages)
            self._queued_writes = 0

    def write_pages(self, numbers: Sequence[int], pages: Mapping[int, memoryview]) -> None:
        """Write the `pages` with the given `numbers`, which must be in ascending order."""
        # Within a run of consecutive pages, page number minus list index is constant.
        for _, run in groupby(enumerate(numbers), key=lambda each: each[1] - each[0]):
            consecutive = [number for _, number in run]
            for start in range(0, len(consecutive), BATCH_PAGES):
                batch = consecutive[start : start + BATCH_PAGES]
                self.write(batch[0], b"".join(pages[number] for number in batch))

    def begin_sync(self) -> None:
        """Start writeback, so that one commit of the file system's journal covers several files."""
        for file in self._files:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

    @staticmethod
    def remove(path: Path) -> None:
        """Delete a file and its checksums, where they exist."""
        path.unlink(missing_ok=True)
        sums_of(path).unlink(missing_ok=True)

    @staticmethod
    def is_tombstone(path: Path) -> bool:
        """Whether a file is the intact tombstone of a dropped database."""
        try:
            if path.stat().st_size != PAGE:
                return False
            page = path.read_bytes()
            sums = sums_of(path).read_bytes()
        except OSError:
            return False  # the error is reported when the file is loaded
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
        """Recompute the checksums; return the numbers of the pages that did not match theirs."""
        sums_path = sums_of(path)
        stored = read_whole(sums_path) if sums_path.exists() else b""
        actual = bytearray()
        with reading(path), path.open("r+b") as file:
            first = file.read(PAGE)
            listed = listed_pages(first)
            if listed and page_sums(first) == stored[:4]:  # no member starts with another size
                file.truncate(listed * PAGE)

            file.seek(0)
            while chunk := file.read(BATCH_PAGES * PAGE):
                page_count = -(-len(chunk) // PAGE)  # rounded up
                actual += page_sums(chunk.ljust(page_count * PAGE, b"\0"))

        if stored == actual:
            return []
        write_file(sums_path, bytes(actual))
        offsets = range(0, max(len(stored), len(actual)), 4)
        return [at // 4 + 1 for at in offsets if stored[at : at + 4] != actual[at : at + 4]]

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
        view = view[size:]
        offset = offset + size
