"""The pages that a step of the base writes over, and the history's file that keeps them.

A few pages are one sealed `Part`. More follow each other in several parts, each behind its length,
so that neither the member nor a reader has them all in memory. Then the first part only describes
the step, and the length 0 ends the file.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from dqlite_dbapi.wire.log import PAGE, Transaction
from dqlite_node.binding.libdqlite import page_sums
from dqlite_node.data.changes import FileChange, PageNumbers
from dqlite_node.data.part import Part, Seal
from dqlite_node.errors import ArchiveError

MOST_IN_ONE = 1 << 23  #: bytes of pages in a file of one part, which earlier releases can read
TOGETHER = 512  #: pages in each of several parts
_AT_ONCE = 1 << 22  #: bytes that are read at a time
_SEVERAL = b"dqsteps\1"
_SUM = 4  #: bytes of a page's checksum
_LENGTH = struct.Struct("<I")
_SIZE_IN_PAGES = slice(28, 32)  #: of the first page


class OldPages(NamedTuple):
    """The pages of one file that a step is about to change or cut off.

    `growth`: bytes by which the step makes the file larger.
    """

    database: str
    path: Path
    numbers: PageNumbers
    growth: int

    @classmethod
    def of(cls, database: str, path: Path, change: FileChange, known: PageNumbers) -> OldPages:
        """Choose the pages, without those that are `known`."""
        size = path.stat().st_size // PAGE
        staying = 0 if change.is_replaced else min(change.size or size, size)
        changed = (number for number in change.pages if number <= staying)
        lost = chain(changed, range(staying + 1, size + 1))
        numbers = PageNumbers(number for number in lost if number not in known)
        return cls(database, path, numbers, max((change.size or size) - size, 0) * PAGE)

    def read(self, *, checks: bool) -> Iterator[Transaction]:
        """Read the pages, some at a time. Those with the first page have the database's size.

        `checks`: raise ArchiveError for a page that does not fit its checksum.
        """
        numbers = iter(self.numbers)
        with self.path.open("rb", buffering=0) as file:
            while some := list(islice(numbers, TOGETHER)):
                pages = _read_pages(file.fileno(), some)
                if checks:
                    self._check(pages)
                size = int.from_bytes(pages[1][_SIZE_IN_PAGES], "big") if 1 in pages else 0
                yield Transaction(self.database, pages, size or None)

    def _check(self, pages: dict[int, memoryview]) -> None:
        first = min(pages)
        with self.path.with_name(f"{self.path.name}.sums").open("rb") as file:
            file.seek((first - 1) * _SUM)
            stored = file.read((max(pages) - first + 1) * _SUM)
        actual = page_sums(b"".join(pages.values()))
        for order, number in enumerate(pages):
            at = (number - first) * _SUM
            if stored[at : at + _SUM] != actual[order * _SUM : (order + 1) * _SUM]:
                raise ArchiveError(f"page {number} of database {self.database!r} was damaged")


def _read_pages(file: int, numbers: list[int]) -> dict[int, memoryview]:
    """Read pages with ascending numbers; in one call if they are all neighbours."""
    if numbers[-1] - numbers[0] >= len(numbers):
        return {each: memoryview(os.pread(file, PAGE, (each - 1) * PAGE)) for each in numbers}
    run = memoryview(os.pread(file, len(numbers) * PAGE, (numbers[0] - 1) * PAGE))
    return {each: run[at * PAGE : (at + 1) * PAGE] for at, each in enumerate(numbers)}


def encode_step(
    name: str, head: Part, pages: Iterable[Transaction], size: int, *, compresses: bool
) -> Iterator[bytes]:
    """Yield the content of the file `name`, in pieces; `size`: bytes that the pages have."""
    seal = Seal()
    if size <= MOST_IN_ONE:
        yield seal.close(name, head._replace(transactions=list(pages)).encode())
        return
    yield _SEVERAL
    for part in chain([head], (Part(head.first, head.last, [each], {}) for each in pages)):
        sealed = seal.close(name, part.encode(), compresses=compresses)
        yield _LENGTH.pack(len(sealed)) + sealed
    yield _LENGTH.pack(0)


def read_step(name: str, read: Callable[[int, int | None], bytes]) -> Iterator[Part]:
    """Yield the parts of the file `name`; ArchiveError if it is damaged.

    `read` gets an offset and a size. It returns at least so much, unless the file ends there.
    """
    seal, content = Seal(), read(0, _AT_ONCE)
    offset = len(content)
    if not content.startswith(_SEVERAL):
        content += read(offset, None) if offset >= _AT_ONCE else b""
        yield Part.decode(seal.open(name, content))
        return

    def take(size: int) -> bytes:
        nonlocal content, offset
        if len(content) < size <= 2 * MOST_IN_ONE + _AT_ONCE:  # a larger one is a damaged length
            more = read(offset, max(size - len(content), _AT_ONCE))
            content, offset = content + more, offset + len(more)
        if len(content) < size:
            raise ArchiveError(f"{name} is damaged")
        taken, content = content[:size], content[size:]
        return taken

    take(len(_SEVERAL))
    while size := _LENGTH.unpack(take(_LENGTH.size))[0]:
        yield Part.decode(seal.open(name, take(size)))
    if content or read(offset, 1):  # zeros in place of a length are not the end
        raise ArchiveError(f"{name} is damaged")
