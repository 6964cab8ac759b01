"""Fills a `Copy` from a member's files, and keeps track of the pages that were damaged there.

Such a page matters only if nothing writes over it: neither a step that is undone, nor the log. That
also covers the pages that the member was writing while they were read, or when it crashed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile

from dqlite_dbapi.wire.log import Assembly, Transaction
from dqlite_node.archive.database_builder import Copy
from dqlite_node.data.base.reader import read_pages
from dqlite_node.data.log.reader import Files

MAX_DAMAGED = 1 << 20  #: pages of one database that are remembered; more are an error at once
_WRONG = "page {page} of database {database!r} is missing, or does not match its checksum in {sums}"
_NOT_KEPT = "page {page} of database {database!r} was damaged when the member replaced it"


class CheckedCopy:
    """Stands in front of a `Copy`; call `check` before its result is used."""

    def __init__(self, files: Files, copy: Copy, *, reads_all: bool = False) -> None:
        """`reads_all`: also check the databases that `copy` does not want."""
        self.copy = copy
        self._files = files
        self._reads_all = reads_all
        #: By database and page: the file from which it should have come, and what is wrong.
        self._damaged: dict[str, dict[int, tuple[str, str]]] = {}
        self._assembly = Assembly()
        self._in_parts: set[int] = set()  # damaged pages that an incomplete transaction has

    def load(self, file: str, database: str, *, has_sums: bool = True) -> None:
        """Copy a whole file, if its database is wanted; FileNotFoundError without the file."""
        if not self._wants(database):
            return
        sink = self.copy.sink(database)
        if not has_sums:
            why = f"an earlier release kept the removed database {database!r} without checksums"
            self.copy.unverified = why
        for content, wrong in read_pages(self._files, file, has_sums=has_sums):
            if sink is not None:
                sink.write(content)
            self.note_wrong(file, database, wrong)

    def note_wrong(self, file: str, database: str, pages: Sequence[int]) -> None:
        """Note pages of a database's file that are missing, or do not fit their checksums."""
        self._note(database, pages, (file, _WRONG))

    def note_not_kept(self, step: str, database: str, pages: Sequence[int]) -> None:
        """Note pages that a step lacks, because they were damaged when it was made."""
        self._note(database, pages, (step, _NOT_KEPT))

    def _note(self, database: str, pages: Sequence[int], cause: tuple[str, str]) -> None:
        if pages and self._wants(database):
            known = self._damaged.setdefault(database, {})
            known.update(dict.fromkeys(pages[:MAX_DAMAGED], cause))
            if len(known) >= MAX_DAMAGED:
                self.check([database])

    def _wants(self, database: str) -> bool:
        return self._reads_all or self.copy.sink(database) is not None

    def write(self, transaction: Transaction) -> None:
        """See `Copy.write`."""
        self.copy.write(transaction)
        self._replace(transaction)

    def remove(self, database: str) -> None:
        """See `Copy.remove`."""
        self.copy.remove(database)
        self._damaged.pop(database, None)

    def restart(self) -> None:
        """See `Copy.restart`."""
        self.copy.restart()
        self._damaged, self._assembly = {}, Assembly()

    def apply(self, transactions: Sequence[Transaction], until: int) -> bool:
        """See `Copy.apply`."""
        goes_on = self.copy.apply(transactions, until)
        for each in takewhile(lambda each: each.at <= until, transactions if self._damaged else ()):
            if each.place == 1:
                self._in_parts = set()
            if each.place:
                self._in_parts |= self._damaged.get(each.database, {}).keys() & each.pages.keys()
            if completed := self._assembly.add(each):
                self._replace(completed.last, self._in_parts if each.place else ())
        return goes_on

    def _replace(self, transaction: Transaction, in_parts: Iterable[int] = ()) -> None:
        """Forget the damage of the pages that a transaction writes or cuts off."""
        if known := self._damaged.get(transaction.database):
            size = transaction.size
            cut = [] if size is None else [each for each in known if each > size]
            for number in (*transaction.pages, *in_parts, *cut):
                known.pop(number, None)

    def check(self, databases: Iterable[str]) -> None:
        """Raise FileDamaged if one of these databases has a damaged page."""
        for database in databases:
            if known := self._damaged.get(database):
                page = min(known)
                file, how = known[page]
                how = how.format(page=page, database=database, sums=f"{file}.sums")
                raise self._files.damaged(file, how)
