"""The pages that a step of the base writes over, and the history's file that keeps them.

A few pages are one sealed `Part`. More follow each other in several parts, each behind its length,
so that neither the member nor a reader has them all in memory. Then the first part only describes
the step, and the length 0 ends the file.

A damaged page is not kept. In its place the file has a part that names it, behind a word at which
earlier releases report damage: they would otherwise go on with the newer page.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi.wire.log import PAGE, Transaction, listed_pages
from dqlite_node.data.base.database_file import file_size, sums_of
from dqlite_node.data.base.page_changes import FileChange, PageNumbers
from dqlite_node.data.base.reader import SUM, wrong_pages
from dqlite_node.data.log.packed_segment import Part, Seal
from dqlite_node.data.log.reader import Files, open_part

MAX_IN_ONE = 1 << 23  #: bytes of pages in a file of one part, which earlier releases can read
TOGETHER = 512  #: pages in each of several parts
_AT_ONCE = 1 << 22  #: bytes that are read at a time
_SEVERAL = b"dqsteps\1"
_NOT_KEPT = b"damaged"
_LENGTH = struct.Struct("<I")


class NotKept(NamedTuple):
    """Pages that were damaged when a step wrote over them."""

    database: str
    pages: list[int]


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
        size = max(
            file_size(path) // PAGE, file_size(sums_of(path)) // SUM
        )  # one may have lost its end
        staying = 0 if change.is_replaced else min(change.size or size, size)
        changed = (number for number in change.pages if number <= staying)
        lost = chain(changed, range(staying + 1, size + 1))
        numbers = PageNumbers(number for number in lost if number not in known)
        return cls(database, path, numbers, max((change.size or size) - size, 0) * PAGE)

    def read(self) -> Iterator[Transaction | NotKept]:
        """Read the pages, some at a time. Those with the first page have the database's size."""
        numbers = iter(self.numbers)
        while some := list(islice(numbers, TOGETHER)):
            pages = _read_items(self.path, PAGE, some)
            sums = _read_items(sums_of(self.path), SUM, some)
            wrong = wrong_pages(b"".join(pages.values()), b"".join(sums.values()), some)
            for number in wrong:
                del pages[number]
            if wrong:
                yield NotKept(self.database, wrong)
            size = listed_pages(pages[1]) if 1 in pages else 0
            yield Transaction(self.database, pages, size or None)


def _read_items(path: Path, size: int, numbers: list[int]) -> dict[int, memoryview]:
    """Read items of `size` bytes by ascending numbers; those that the file lacks are short."""
    if not path.exists():
        return dict.fromkeys(numbers, memoryview(b""))
    with path.open("rb", buffering=0) as opened:
        file, first, count = opened.fileno(), numbers[0], numbers[-1] - numbers[0] + 1
        if count * size > len(numbers) * PAGE:  # too far apart for one call
            return {each: memoryview(os.pread(file, size, (each - 1) * size)) for each in numbers}
        run = memoryview(os.pread(file, count * size, (first - 1) * size))
    return {each: run[(each - first) * size : (each - first + 1) * size] for each in numbers}


def encode_step(
    name: str, head: Part, pages: Iterable[Transaction | NotKept], size: int, *, compresses: bool
) -> Iterator[bytes]:
    """Yield the content of the file `name`, in pieces; `size`: bytes that the pages have."""
    seal = Seal()

    def framed(part: Part, word: bytes = b"") -> bytes:
        sealed = seal.close(name, part.encode(), compresses=compresses)
        return _LENGTH.pack(len(word) + len(sealed)) + word + sealed

    if size <= MAX_IN_ONE:
        pages = list(pages)
        intact = [each for each in pages if isinstance(each, Transaction)]
        if len(intact) == len(pages):
            yield seal.close(name, head._replace(transactions=intact).encode())
            return
    yield _SEVERAL + framed(head)
    for each in pages:
        if isinstance(each, NotKept):
            yield framed(Part(head.first, head.last, [], {"not_kept": each}), _NOT_KEPT)
        else:
            yield framed(Part(head.first, head.last, [each], {}))
    yield _LENGTH.pack(0)


def read_step(files: Files, name: str) -> tuple[dict[str, Any], Iterator[Transaction | NotKept]]:
    """Return what the file `name` says about its step, and its pages, which are read on demand.

    Raises FileDamaged or FileNotFoundError, also while the pages are read.
    """
    parts = _parts(files, name)
    head = next(parts)

    def pages() -> Iterator[Transaction | NotKept]:
        yield from head.transactions
        for part in parts:
            yield from [NotKept(*part.about["not_kept"])] if part.about else part.transactions

    return head.about, pages()


def _parts(files: Files, name: str) -> Iterator[Part]:
    content = files.read(name, 0, _AT_ONCE)
    offset = len(content)
    if not content.startswith(_SEVERAL):
        content += files.read(name, offset) if offset >= _AT_ONCE else b""
        yield open_part(files, name, content)
        return

    def take(size: int) -> bytes:
        nonlocal content, offset
        if len(content) < size <= 2 * MAX_IN_ONE + _AT_ONCE:  # a larger one is a damaged length
            more = files.read(name, offset, max(size - len(content), _AT_ONCE))
            content, offset = content + more, offset + len(more)
        if len(content) < size:
            raise files.damaged(name, "it ends in the middle of a chunk")
        taken, content = content[:size], content[size:]
        return taken

    def take_length() -> int:
        return int(_LENGTH.unpack(take(_LENGTH.size))[0])

    take(len(_SEVERAL))
    yield open_part(files, name, take(take_length()))
    while size := take_length():
        yield open_part(files, name, take(size).removeprefix(_NOT_KEPT))
    if content or files.read(name, offset, 1):  # zeros in place of a length are not the end
        raise files.damaged(name, "it has extra bytes after its last chunk")
