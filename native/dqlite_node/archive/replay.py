"""One way to a moment: a base, and the parts after it. The members' checksums prove the result.

They are compared at each entry for which the archive has some. The last ones before the moment
have to fit, and so have the next ones after it, which prove the transactions in between.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from itertools import chain

from dqlite_dbapi.protocol.verification import name_databases
from dqlite_dbapi.wire.log import Transaction
from dqlite_node.archive.database_builder import Copy, Reached
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Checksums, StoredBase, ahead, index_of
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.errors import ArchiveError, FileDamaged

MAX_BEYOND = 4096  #: pages after the moment that are read to reach the next checksums


class Mismatch(ArchiveError):
    """The databases that an archive gives differ from the checksums that it has."""


class Replay:
    """Puts the databases together in a `Copy`, from one base.

    `is_loaded`: the base was intact.
    """

    def __init__(self, generation: Generation, base: StoredBase, copy: Copy) -> None:
        self.is_loaded = False
        self.is_strict = False  #: each comparison has to fit, also if later ones do
        self._generation = generation
        self._base = base
        self._copy = copy
        self._seen = 0  # the stamp of the last entry that was read
        self._compared = Reached(0, 0)  # at the last checksums that have fitted
        self._mismatch: Mismatch | None = None  # at the last comparison
        self._comparisons = 0
        self._later: list[Transaction] = []  # the first one after the moment

    @property
    def reached(self) -> int:
        """The last stamp before a failure that can be restored this way; 0 if there is none."""
        at = self._compared.at if self._mismatch else self._seen
        return at if at >= self._base.at else 0

    def run(self, until: int) -> None:
        """Bring the copy to the stamp `until`, but do not finish it. FileDamaged, or `Mismatch`."""
        copy = self._copy
        copy.restart(has_checksums=copy.verifies)
        self._load()
        self.is_loaded, self._seen = True, self._base.transaction_at
        with closing(self._transactions()) as transactions:
            try:
                has_more = not copy.apply(transactions, until)
            except FileDamaged:
                if self._seen < until:  # else the next transaction is later in any case
                    raise
                has_more = False
            is_proven = self._compared.entry >= copy.reached.entry or self._mismatch
            if has_more and copy.verifies and not is_proven:
                self._look_beyond(transactions)
        if self._mismatch is not None:
            raise self._mismatch
        copy.compared = self._compared.entry
        if not copy.verifies:
            copy.unverified = "it was not compared with the members' checksums"
        elif not copy.compared:
            copy.unverified = self._why_unverified()

    def _why_unverified(self) -> str:
        if self._generation.term is None:
            return "an earlier release wrote this period of the archive, without checksums"
        damaged = [name for name in self._generation.damage if "/checksums/" in name]
        if damaged:
            return f"the checksums in {damaged[0]} are damaged"
        return "the archive has no checksums of the members near this time"

    def _load(self) -> None:
        base, copy = self._base, self._copy
        folder = f"{self._generation.number:06}/data/{base.folder}"
        pieces = [
            (sink, f"{folder}/{place}-{number:06}")
            for place, database in enumerate(base.databases)
            if (sink := copy.sink(database)) is not None
            for number in range(base.pieces[place])
        ]
        contents = ahead(self._generation.get, (name for _, name in pieces))
        for (sink, _), content in zip(pieces, contents, strict=True):
            sink.write(content)
        copy.begin(base.databases, Reached(base.transaction, base.transaction_at))

    def _transactions(self) -> Generator[Transaction]:
        """Yield those after the base; in between, compare what the copy has made of them."""
        generation, base = self._generation, self._base
        names = generation.names("checksums", base.transaction) if self._copy.verifies else []
        stored = zip(names, ahead(generation.get_or_empty, names), strict=True)
        name, content = next(stored, ("", b""))
        for part in generation.parts(base.index):
            for each in part.transactions:
                while name and index_of(name) < each.entry:
                    self._compare(name, content)
                    name, content = next(stored, ("", b""))
                if each.entry > base.index:
                    self._later = [each]
                    yield each
                    self._seen = max(self._seen, each.at)
            while name and index_of(name) <= part.last:  # before the next part, which may fail
                self._compare(name, content)
                name, content = next(stored, ("", b""))
        for last in chain([(name, content)], stored):
            self._compare(*last)

    def _look_beyond(self, transactions: Iterator[Transaction]) -> None:
        """Go on up to the next checksums without writing, if they are near."""
        before, pages = self._comparisons, 0
        with closing(self._copy.branch()) as self._copy, suppress(FileDamaged):
            for each in chain(self._later, transactions):
                pages += len(each.pages)
                if self._comparisons > before or pages > MAX_BEYOND:
                    return
                self._copy.apply([each], NEWEST)

    def _compare(self, name: str, content: bytes) -> None:
        copy = self._copy
        if not content or copy.reached.at < self._base.at:  # some pages may be newer until then
            return
        expected, found = Checksums.of(content), copy.checksums()
        differing = {each for each in expected.databases if each not in copy.databases}
        for database, summed in found.items():
            checksum = expected.databases.get(database)
            # Members leave out an empty database, which has one page.
            if summed.pages > 1 if checksum is None else summed.checksum != checksum:
                differing.add(database)
        self._comparisons += 1
        self._mismatch = None
        if differing:
            self._mismatch = Mismatch(
                f"{name_databases(sorted(differing))} at entry {expected.entry} would differ from"
                f" the members' checksums in {name}"
            )
            if self.is_strict:
                raise self._mismatch
        else:
            self._compared = Reached(expected.entry, copy.reached.at)
