"""Verifies the database files against their page checksums.

A result is valid only while no checkpoint is running or interrupted, because a page and its
checksum are not written atomically.
"""

from __future__ import annotations

import errno
import mmap
import os
import re
from array import array
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path

from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_dbapi.wire.log import PAGE, listed_pages
from dqlite_node.binding.libdqlite import page_sums
from dqlite_node.data.base.database_file import file_size, sums_of
from dqlite_node.data.base.reader import SUM, wrong_pages
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import damage_hint
from dqlite_node.data.directory.file_errors import BAD_SECTORS, unreadable_hint

RANGE_PAGES = 256  #: pages that are compared at a time
STARTUP_PAGES = (48 << 20) // PAGE  #: pages that a start compares, besides each file's first
#: A file in the base that names a damaged page. While it exists, a start compares all pages.
SUSPECT_FILE = "doubted"
_NAMED = re.compile(r"/base/(\d+)\b"), re.compile(r"\bpage ([1-9]\d{0,8})\b")


@dataclass
class Damage:
    """The damage in one database. `pages` ascend, and are empty if a file is merely too long.

    `problem` describes the first fault. `is_unreadable`: the disk has reported an error.
    """

    file: StoredDatabase
    problem: str
    is_unreadable: bool = False
    pages: array[int] = field(default_factory=lambda: array("I"))

    @classmethod
    def of(cls, results: Iterable[Damage | None]) -> Damage | None:
        """Merge the results for several page ranges of one database, given in order."""
        merged = None
        for result in filter(None, results):
            merged = merged or cls(result.file, result.problem)
            merged.is_unreadable |= result.is_unreadable
            merged.pages += result.pages
        return merged

    @property
    def hint(self) -> str:
        """What to do if no other member can help."""
        directory = self.file.path.parent.parent
        return unreadable_hint(directory) if self.is_unreadable else damage_hint(directory)

    def __str__(self) -> str:
        more = len(self.pages) - 1
        return f"{self.problem} (and {more:,} more pages)" if more > 0 else self.problem


class StoredDatabase:
    """Reads one database of the base. Methods raise OSError for errors that are not damage."""

    def __init__(self, path: Path, name: str, *, bypasses_cache: bool = True) -> None:
        """`bypasses_cache`: read what the disk has, and leave the system's cache as it is."""
        self.path = path
        self.name = name
        self.sums_path = sums_of(path)
        self._flags = os.O_DIRECT if bypasses_cache else 0
        self._unreadable = ""  # the last error of the disk

    @classmethod
    def at(cls, base: Base, name: str) -> StoredDatabase | None:
        """Return the database of this name, or None if the base no longer has it."""
        number = base.checkpoint.file_numbers.get(name)
        return None if number is None else cls(base.folder / str(number), name)

    @property
    def exists(self) -> bool:
        """Whether both files are there."""
        return self.path.exists() and self.sums_path.exists()

    def is_whole(self, count: int) -> bool:
        """Whether both files have the size for this many pages."""
        return self._sizes() == (count * PAGE, count * SUM)

    def page_count(self) -> int:
        """Return the number of pages.

        If the first page is damaged, the number is a guess from the files' sizes.
        """
        page, stored = self.read_both(1, 1)
        listed = listed_pages(page) if page_sums(page) == stored else 0
        pages, sums = self._sizes()
        return listed or max(-(-pages // PAGE), -(-sums // SUM), 1)

    def compare(self, first: int, count: int = RANGE_PAGES) -> Damage | None:
        """Compare some pages, as far as the database has them; with the first, also the sizes."""
        self._unreadable = ""
        total = self.page_count()
        pages = array("I", self._wrong(first, min(count, total + 1 - first)))
        is_whole = self.is_whole(total)
        if not pages and (is_whole or first > 1):
            return None

        if is_whole:
            reason = f"page {pages[0]} does not match its checksum"
        else:
            reason = "their sizes do not match"
        problem = f"{self.path} (database {self.name}) or {self.sums_path} is damaged: {reason}"
        return Damage(self, self._unreadable or problem, bool(self._unreadable), pages)

    def compare_all(self) -> Iterator[Damage]:
        """Yield what is wrong, range by range."""
        return filter(None, map(self.compare, range(1, self.page_count() + 1, RANGE_PAGES)))

    def compare_again(self, pages: Iterable[int]) -> Damage | None:
        """Compare the sizes, and the ranges that have some pages, given in ascending order."""
        firsts = (number - (number - 1) % RANGE_PAGES for number in (1, *pages))
        return Damage.of(self.compare(first) for first, _ in groupby(firsts))

    def _wrong(self, first: int, count: int) -> list[int]:
        """Return the numbers of the pages that are missing, unreadable or changed."""
        if count <= 0:
            return []
        pages, stored = self.read_both(first, count)
        if self._unreadable and count > 1:  # the disk does not say which of them it cannot read
            return [each for at in range(first, first + count) for each in self._wrong(at, 1)]
        return wrong_pages(pages, stored, range(first, first + count))

    def _sizes(self) -> tuple[int, int]:
        return file_size(self.path), file_size(self.sums_path)

    def read_both(self, first: int, count: int) -> tuple[bytes, bytes]:
        """Return some pages and their stored checksums, as far as they can be read."""
        pages = self._read(self.path, (first - 1) * PAGE, count * PAGE, self._flags)
        return pages, self._read(self.sums_path, (first - 1) * SUM, count * SUM, 0)

    def _read(self, path: Path, offset: int, size: int, flags: int) -> bytes:
        """Return a part of a file, or nothing if it is missing or has bad sectors there."""
        try:
            return _read(path, offset, size, flags)
        except FileNotFoundError:
            return b""
        except OSError as error:
            if error.errno == errno.EINVAL and flags:  # the file system always uses its cache
                self._flags = 0
                return self._read(path, offset, size, 0)
            if error.errno not in BAD_SECTORS:
                raise
            self._unreadable = f"{path} cannot be read: {error.strerror}"
            return b""


def _read(path: Path, offset: int, size: int, flags: int) -> bytes:
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC | flags)
    try:
        if not flags:
            return os.pread(file, size, offset)
        with mmap.mmap(-1, size) as aligned:  # as O_DIRECT needs it
            return aligned[: os.preadv(file, [aligned], offset)]
    finally:
        os.close(file)


def compare_at_start(base: Base) -> Iterator[Damage]:
    """Yield the damage in a quick sample of pages, or in all if damage is suspected.

    A database with any damage is checked completely.
    """
    is_doubted = read_suspicion(base) is not None
    left = STARTUP_PAGES
    for name, number in base.checkpoint.file_numbers.items():
        path = base.folder / str(number)
        if not is_doubted:
            file = StoredDatabase(path, name, bypasses_cache=False)
            count = max(min(left, file_size(path) // PAGE), 1)
            left -= count
            firsts = range(1, count + 1, RANGE_PAGES)
            if not any(file.compare(at, min(RANGE_PAGES, count + 1 - at)) for at in firsts):
                continue
        yield from StoredDatabase(path, name).compare_all()


def compare_suspect(base: Base) -> Damage | None:
    """Verify the page that SUSPECT_FILE names, if any."""
    number, page = (each.findall(read_suspicion(base) or "") for each in _NAMED)
    for name, at in base.checkpoint.file_numbers.items():
        if page and number[-1:] == [str(at)]:
            return StoredDatabase(base.folder / str(at), name).compare(int(page[0]), 1)
    return None


def read_suspicion(base: Base) -> str | None:
    """Return the description of the suspected damage, or None if there is none."""
    try:
        return (base.folder / SUSPECT_FILE).read_text(errors="replace")
    except FileNotFoundError:
        return None


def write_suspicion(base: Base, damage: Damage | None) -> None:
    """Record a damaged page for the next start and for readers of the files; None clears it."""
    path = base.folder / SUSPECT_FILE
    with suppress(OSError):  # a full disk; the damage is found again when the page is read
        if damage is not None:
            what = f"page {damage.pages[0]}" if damage.pages else "the size"
            text = f"{what} of database {damage.file.name!r} is damaged in {damage.file.path}"
            if text != read_suspicion(base):
                write_file(path, text.encode(errors="replace"))
        elif path.exists():
            clear_flag(path)
