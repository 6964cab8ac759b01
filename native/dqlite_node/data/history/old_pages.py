"""Undo files: the old versions of the pages that a checkpoint overwrites.

A small file is one encoded `PackedSegment`. A larger one is a sequence of length-prefixed chunks,
so that neither writer nor reader holds all pages in memory. Its first chunk only describes the
checkpoint, and a length of 0 ends it.

A damaged page is not saved. A chunk names it instead, with the prefix `damaged`. So even a reader
that does not know the prefix reports damage, and never uses the newer page.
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
from dqlite_node.data.log.packed_segment import Codec, PackedSegment
from dqlite_node.data.log.reader import Files, decode_packed

MAX_UNCHUNKED = 1 << 23  #: bytes of pages in a file of one chunk; larger files have several
CHUNK_PAGES = 512  #: pages per chunk, if there are several
_READ_SIZE = 1 << 22  #: bytes that are read at a time
_CHUNKED_MAGIC = b"dqsteps\1"
_LOST_PREFIX = b"damaged"
_LENGTH = struct.Struct("<I")


class LostPages(NamedTuple):
    """Pages that were already damaged when a checkpoint overwrote them."""

    database: str
    pages: list[int]


class OldPages(NamedTuple):
    """The pages of one file that a checkpoint is about to change or cut off.

    `growth`: bytes by which the checkpoint makes the file larger.
    """

    database: str
    path: Path
    numbers: PageNumbers
    growth: int

    @classmethod
    def of(cls, database: str, path: Path, change: FileChange, known: PageNumbers) -> OldPages:
        """Choose the pages, without those that are `known`."""
        size = max(file_size(path) // PAGE, file_size(sums_of(path)) // SUM)  # one may be short
        staying = 0 if change.is_replaced else min(change.size or size, size)
        changed = (number for number in change.pages if number <= staying)
        lost = chain(changed, range(staying + 1, size + 1))
        numbers = PageNumbers(number for number in lost if number not in known)
        return cls(database, path, numbers, max((change.size or size) - size, 0) * PAGE)

    def read(self) -> Iterator[Transaction | LostPages]:
        """Read the pages, in batches. Those with the first page have the database's size."""
        numbers = iter(self.numbers)
        while batch := list(islice(numbers, CHUNK_PAGES)):
            pages = _read_items(self.path, PAGE, batch)
            sums = _read_items(sums_of(self.path), SUM, batch)
            wrong = wrong_pages(b"".join(pages.values()), b"".join(sums.values()), batch)
            for number in wrong:
                del pages[number]
            if wrong:
                yield LostPages(self.database, wrong)

            size = listed_pages(pages[1]) if 1 in pages else 0
            yield Transaction(self.database, pages, size or None)


def _read_items(path: Path, size: int, numbers: list[int]) -> dict[int, memoryview]:
    """Read items of `size` bytes by ascending numbers; those that the file lacks are short."""
    if not path.exists():
        return dict.fromkeys(numbers, memoryview(b""))

    with path.open("rb", buffering=0) as opened:
        file = opened.fileno()
        first = numbers[0]
        count = numbers[-1] - numbers[0] + 1
        if count * size > len(numbers) * PAGE:  # too far apart for one call
            return {each: memoryview(os.pread(file, size, (each - 1) * size)) for each in numbers}
        run = memoryview(os.pread(file, count * size, (first - 1) * size))
    return {each: run[(each - first) * size : (each - first + 1) * size] for each in numbers}


def encode_undo(
    name: str,
    head: PackedSegment,
    pages: Iterable[Transaction | LostPages],
    size: int,
    *,
    compresses: bool,
) -> Iterator[bytes]:
    """Yield the content of the file `name`, in chunks; `size`: bytes that the pages have."""
    codec = Codec()

    def framed(chunk: PackedSegment, prefix: bytes = b"") -> bytes:
        data = codec.encode(name, chunk.encode(), compresses=compresses)
        return _LENGTH.pack(len(prefix) + len(data)) + prefix + data

    if size <= MAX_UNCHUNKED:
        pages = list(pages)
        intact = [each for each in pages if isinstance(each, Transaction)]
        if len(intact) == len(pages):
            yield codec.encode(name, head._replace(transactions=intact).encode())
            return

    yield _CHUNKED_MAGIC + framed(head)
    for each in pages:
        if isinstance(each, LostPages):
            yield framed(PackedSegment(head.first, head.last, [], {"not_kept": each}), _LOST_PREFIX)
        else:
            yield framed(PackedSegment(head.first, head.last, [each], {}))
    yield _LENGTH.pack(0)


def read_undo(files: Files, name: str) -> tuple[dict[str, Any], Iterator[Transaction | LostPages]]:
    """Return the metadata of the undo file `name`, and its pages, which are read lazily.

    Raises FileDamaged or FileNotFoundError, also while the pages are read.
    """
    chunks = _read_chunks(files, name)
    head = next(chunks)

    def pages() -> Iterator[Transaction | LostPages]:
        yield from head.transactions
        for chunk in chunks:
            if chunk.meta:
                yield LostPages(*chunk.meta["not_kept"])
            else:
                yield from chunk.transactions

    return head.meta, pages()


def _read_chunks(files: Files, name: str) -> Iterator[PackedSegment]:
    content = files.read(name, 0, _READ_SIZE)
    offset = len(content)
    if not content.startswith(_CHUNKED_MAGIC):
        if offset >= _READ_SIZE:
            content += files.read(name, offset)
        yield decode_packed(files, name, content)
        return

    def take(size: int) -> bytes:
        nonlocal content, offset
        if len(content) < size <= 2 * MAX_UNCHUNKED + _READ_SIZE:  # else the length is damaged
            more = files.read(name, offset, max(size - len(content), _READ_SIZE))
            content = content + more
            offset = offset + len(more)
        if len(content) < size:
            raise files.damaged(name, "it ends in the middle of a chunk")
        taken = content[:size]
        content = content[size:]
        return taken

    def take_length() -> int:
        return int(_LENGTH.unpack(take(_LENGTH.size))[0])

    take(len(_CHUNKED_MAGIC))
    yield decode_packed(files, name, take(take_length()))
    while size := take_length():
        yield decode_packed(files, name, take(size).removeprefix(_LOST_PREFIX))
    if content or files.read(name, offset, 1):  # zeros in place of a length are not the end
        raise files.damaged(name, "it has extra bytes after its last chunk")
