"""Collects the page changes that a range of log entries makes to the database files.

A checkpoint cannot end inside a chunked transaction, so it can span gigabytes of log. In that case
only the page numbers are kept in memory, and the contents are read in a second pass.
"""

from __future__ import annotations

import heapq
import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.wire.log import CHANGE, ChunkTracker, Completed, Entry, read_transaction

#: Page contents, by file number and page number.
PagesByFile = dict[int, dict[int, memoryview]]
MAX_IN_MEMORY = 32 << 20  #: bytes of entries, beyond which their pages are left in the log
_NOT_ZERO = re.compile(rb"[^\0]")
_BITS = [tuple(bit for bit in range(8) if byte >> bit & 1) for byte in range(256)]


class PageNumbers:
    """A set of page numbers, in ascending order. It takes 32 kB for each GB of the database."""

    def __init__(self, numbers: Iterable[int] = ()) -> None:
        self._bits = bytearray()
        self.update(numbers)

    def update(self, numbers: Iterable[int]) -> None:
        """Add some numbers."""
        bits = self._bits
        for number in numbers:
            if number >> 3 >= len(bits):
                bits.extend(bytes((number >> 3) + 1 - len(bits)))
            bits[number >> 3] |= 1 << (number & 7)

    def __contains__(self, number: object) -> bool:
        if not isinstance(number, int) or not 0 <= number >> 3 < len(self._bits):
            return False
        return bool(self._bits[number >> 3] >> (number & 7) & 1)

    def __iter__(self) -> Iterator[int]:
        for match in _NOT_ZERO.finditer(self._bits):
            for bit in _BITS[self._bits[match.start()]]:
                yield match.start() * 8 + bit

    def __len__(self) -> int:
        return int.from_bytes(self._bits, "little").bit_count()


@dataclass
class FileChange:
    """A checkpoint's change to one file: the pages to write, and the new size in pages.

    `is_replaced`: its database is dropped or created, so no old page remains, and entries before
    `first` are ignored. `last`: the entry of the last transaction.
    """

    pages: PageNumbers = field(default_factory=PageNumbers)
    size: int | None = None
    is_replaced: bool = False
    first: int = 0
    last: int = 0


#: The file number and the change of each database, by its name before the checkpoint.
ChangedFiles = Mapping[str, tuple[int, FileChange]]


def now() -> int:
    """Return this machine's time in the unit of the log's timestamps: microseconds since 1970."""
    return round(time.time() * 1e6)


class Changes:
    """The changes of the entries after `start` and up to `index`, by file number.

    `contents` has the newest pages, or is None if these are left in the log: see `contents_in`.
    `configuration`: the last entry with a list of members, and that list as hexadecimal digits.
    `transaction` and `at`: the entry and the time of the last transaction; 0 without one.
    """

    def __init__(self, start: int, databases: Sequence[str]) -> None:
        """`databases`: the names at the entry `start`, by file number."""
        self.start = self.index = start
        self.term = self.transaction = self.at = 0
        self.configuration: tuple[int, str] | None = None
        self.databases = list(databases)
        self.files: dict[int, FileChange] = {}
        self.contents: PagesByFile | None = {}
        self.tombstones: PagesByFile = {}

        self._numbers = {name: at for at, name in enumerate(databases) if name != FREE_PLACE}
        self._free = [at for at, name in enumerate(databases) if name == FREE_PLACE]  # a heap
        self._assembly = ChunkTracker()
        self._size = 0  # bytes of all entries
        self._chunk_pages = PageNumbers()  # of the last large transaction
        self._committed_chunks: set[int] = set()

    @property
    def incomplete(self) -> int:
        """The first entry of a transaction that is incomplete at `index`, or 0 if there is none."""
        return self._assembly.first

    def add(self, entry: Entry) -> None:
        """Add the next entry. Raises MissingChunks if its transaction began before `start`."""
        self._assembly.note_term(entry.term)
        self._size += len(entry.content)

        if transaction := read_transaction(entry):
            if transaction.chunk or self._size > MAX_IN_MEMORY:
                self.contents = None
            if transaction.chunk == 1:
                self._chunk_pages = PageNumbers()
            if transaction.chunk:
                self._chunk_pages.update(transaction.pages)
            if completed := self._assembly.add(transaction):
                self._commit(completed)
        elif entry.kind == CHANGE:
            self.configuration = entry.index, bytes(entry.content).hex()

        self.index = entry.index
        self.term = entry.term

    def _commit(self, completed: Completed) -> None:
        transaction, chunks = completed
        self.transaction = transaction.entry
        self.at = max(self.at, transaction.at or now())

        name = transaction.database
        databases = self.databases
        is_new = name not in self._numbers
        is_removed = transaction.removes or name == FREE_PLACE

        # A new database takes the lowest free file number.
        if is_new and not self._free:
            self._free.append(len(databases))
            databases.append(FREE_PLACE)
        file_no = heapq.heappop(self._free) if is_new else self._numbers.pop(name)

        if is_new or is_removed:
            first = chunks[0] if chunks else transaction.entry
            self.files[file_no] = FileChange(is_replaced=True, first=first)
            self.tombstones.pop(file_no, None)
            if self.contents is not None:
                self.contents.pop(file_no, None)

        if is_removed:
            databases[file_no] = FREE_PLACE
            heapq.heappush(self._free, file_no)
            pages = transaction.pages.items()  # copied, since a view keeps its segment in memory
            self.tombstones[file_no] = {number: memoryview(bytes(page)) for number, page in pages}
        else:
            databases[file_no] = name
            self._numbers[name] = file_no
            if self.contents is not None:
                self.contents.setdefault(file_no, {}).update(transaction.pages)

        file = self.files.get(file_no) or self.files.setdefault(file_no, FileChange())
        file.pages.update(self._chunk_pages if transaction.chunk else transaction.pages)
        file.size = transaction.size or file.size
        file.last = transaction.entry
        if transaction.chunk:
            self._committed_chunks.update(chunks, [transaction.entry])

    def contents_in(self, entries: Iterable[Entry]) -> PagesByFile:
        """Second pass: return the newest committed version of each page in `entries`."""
        pages: PagesByFile = {}
        for entry in entries:
            is_within = self.start < entry.index <= self.index
            transaction = read_transaction(entry) if is_within else None
            if transaction is None or not transaction.pages:
                continue
            if transaction.chunk and entry.index not in self._committed_chunks:
                continue

            file_no = self._numbers.get(transaction.database)
            if file_no is not None and entry.index >= self.files[file_no].first:
                pages.setdefault(file_no, {}).update(transaction.pages)
        return pages
