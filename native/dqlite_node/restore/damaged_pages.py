"""Feeds a `Builder` from a member's files, and tracks which pages were damaged.

A damaged page matters only if neither an undo file nor the log overwrites it. This also covers
pages that the member was writing during the read, or when it crashed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile

from dqlite_dbapi.wire.log import ChunkTracker, Transaction
from dqlite_node.data.base.reader import read_pages
from dqlite_node.data.log.reader import Files
from dqlite_node.restore.database_builder import Builder

MAX_DAMAGED = 1 << 20  #: pages of one database that are remembered; more are an error at once
_WRONG = "page {page} of database {database!r} is missing, or does not match its checksum in {sums}"
_NOT_KEPT = "page {page} of database {database!r} was damaged when the member replaced it"


class CheckedBuilder:
    """Wraps a `Builder`; call `check` before using its result."""

    def __init__(self, files: Files, builder: Builder, *, reads_all: bool = False) -> None:
        """`reads_all`: also check the databases that `builder` does not want."""
        self.builder = builder
        self._files = files
        self._reads_all = reads_all
        #: By database and page: the file from which it should have come, and what is wrong.
        self._damaged: dict[str, dict[int, tuple[str, str]]] = {}
        self._assembly = ChunkTracker()
        self._chunk_pages: set[int] = set()  # damaged pages that an incomplete transaction has

    def load(self, file: str, database: str, *, has_sums: bool = True) -> None:
        """Copy a whole file, if its database is wanted.

        Raises FileNotFoundError if the file is missing.
        """
        if not self._wants(database):
            return

        sink = self.builder.sink(database)
        if not has_sums:
            why = f"the removed database {database!r} was kept without checksums"
            self.builder.unverified = why

        for content, wrong in read_pages(self._files, file, has_sums=has_sums):
            if sink is not None:
                sink.write(content)
            self.note_wrong(file, database, wrong)

    def note_wrong(self, file: str, database: str, pages: Sequence[int]) -> None:
        """Note pages of a database's file that are missing, or do not fit their checksums."""
        self._note(database, pages, (file, _WRONG))

    def note_lost(self, undo_file: str, database: str, pages: Sequence[int]) -> None:
        """Record pages that an undo file lacks, because they were damaged when it was written."""
        self._note(database, pages, (undo_file, _NOT_KEPT))

    def _note(self, database: str, pages: Sequence[int], cause: tuple[str, str]) -> None:
        if pages and self._wants(database):
            known = self._damaged.setdefault(database, {})
            known.update(dict.fromkeys(pages[:MAX_DAMAGED], cause))
            if len(known) >= MAX_DAMAGED:
                self.check([database])

    def _wants(self, database: str) -> bool:
        return self._reads_all or self.builder.sink(database) is not None

    def write(self, transaction: Transaction) -> None:
        """See `Builder.write`."""
        self.builder.write(transaction)
        self._replace(transaction)

    def remove(self, database: str) -> None:
        """See `Builder.remove`."""
        self.builder.remove(database)
        self._damaged.pop(database, None)

    def restart(self) -> None:
        """See `Builder.restart`."""
        self.builder.restart()
        self._damaged = {}
        self._assembly = ChunkTracker()

    def apply(self, transactions: Sequence[Transaction], until: int) -> bool:
        """See `Builder.apply`."""
        has_more = self.builder.apply(transactions, until)
        if not self._damaged:
            return has_more

        for each in takewhile(lambda each: each.at <= until, transactions):
            if each.chunk == 1:
                self._chunk_pages = set()
            if each.chunk:
                self._chunk_pages |= self._damaged.get(each.database, {}).keys() & each.pages.keys()
            if completed := self._assembly.add(each):
                self._replace(completed.last, self._chunk_pages if each.chunk else ())
        return has_more

    def _replace(self, transaction: Transaction, chunk_pages: Iterable[int] = ()) -> None:
        """Forget the damage of the pages that a transaction writes or cuts off."""
        if known := self._damaged.get(transaction.database):
            size = transaction.size
            truncated = [] if size is None else [each for each in known if each > size]
            for number in (*transaction.pages, *chunk_pages, *truncated):
                known.pop(number, None)

    def check(self, databases: Iterable[str]) -> None:
        """Raise FileDamaged if one of these databases has a damaged page."""
        for database in databases:
            if known := self._damaged.get(database):
                page = min(known)
                file, reason = known[page]
                reason = reason.format(page=page, database=database, sums=f"{file}.sums")
                raise self._files.damaged(file, reason)
