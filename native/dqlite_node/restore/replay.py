"""Replays the log onto one base backup, and verifies the result by the members' checksums.

Checksums are compared at each entry for which the archive has them. The last ones before the target
must match, and so must the first ones after it, which cover the transactions in between.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from itertools import chain

from dqlite_dbapi.protocol.verification import name_databases
from dqlite_dbapi.wire.log import Transaction
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup, Checksums, index_of, prefetch
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.errors import ArchiveError, FileDamaged
from dqlite_node.restore.database_builder import Builder, Reached

MAX_LOOKAHEAD = 4096  #: pages after the target that are read to reach the next checksums


class Mismatch(ArchiveError):
    """The restored databases do not match the archived checksums."""


class Replay:
    """Rebuilds the databases in a `Builder`, starting from one base backup.

    `is_loaded`: the base was intact.
    """

    def __init__(self, generation: Generation, base: BaseBackup, builder: Builder) -> None:
        self.is_loaded = False
        self.is_strict = False  #: each comparison has to match, even if later ones do
        self._generation = generation
        self._base = base
        self._builder = builder
        self._seen = 0  # the timestamp of the last entry that was read
        self._compared = Reached(0, 0)  # at the last checksums that matched
        self._mismatch: Mismatch | None = None  # at the last comparison
        self._comparisons = 0
        self._later: list[Transaction] = []  # the first one after the target

    @property
    def reached(self) -> int:
        """The last timestamp before a failure that can be restored this way, or 0."""
        at = self._compared.at if self._mismatch else self._seen
        return at if at >= self._base.at else 0

    def run(self, until: int) -> None:
        """Replay to the timestamp `until`, without calling `Builder.finish`.

        Raises FileDamaged if a needed object is damaged or missing, and `Mismatch` if the result
        differs from the members' checksums.
        """
        # The newest state needs only the last checksums, and a merged range may be slow to list.
        is_newest = until >= NEWEST and not self.is_strict
        if is_newest and (first := self._generation.unmerged_checksums):
            with suppress(Mismatch):  # then the earlier ones show how far a restore can get
                self._run(until, first)
                return
        self._run(until, self._base.transaction)

    def _run(self, until: int, checksums_from: int) -> None:
        self._compared = Reached(0, 0)
        self._mismatch = None
        builder = self._builder
        builder.restart(has_checksums=builder.verifies)
        self._load()
        self.is_loaded = True
        self._seen = self._base.transaction_at

        with closing(self._transactions(checksums_from)) as transactions:
            try:
                has_more = not builder.apply(transactions, until)
            except FileDamaged:
                if self._seen < until:  # else the next transaction is later in any case
                    raise
                has_more = False

            is_proven = self._compared.entry >= builder.reached.entry or self._mismatch
            if has_more and builder.verifies and not is_proven:
                self._verify_ahead(transactions)
        if self._mismatch is not None:
            raise self._mismatch

        builder.compared = self._compared.entry
        if not builder.verifies:
            builder.unverified = "it was not compared with the members' checksums"
        elif not builder.compared:
            builder.unverified = self._why_unverified()

    def _why_unverified(self) -> str:
        if self._generation.term is None:
            return "this period of the archive was written without checksums"
        damaged = [name for name in self._generation.damage if "/checksums/" in name]
        if damaged:
            return f"the checksums in {damaged[0]} are damaged"
        return "the archive has no checksums of the members near this time"

    def _load(self) -> None:
        base = self._base
        builder = self._builder
        folder = f"{self._generation.number:06}/data/{base.folder}"

        chunks = []
        for file_no, database in enumerate(base.databases):
            sink = builder.sink(database)
            if sink is not None:
                for number in range(base.chunks[file_no]):
                    chunks.append((sink, f"{folder}/{file_no}-{number:06}"))

        contents = prefetch(self._generation.get, (name for _, name in chunks))
        for (sink, _), content in zip(chunks, contents, strict=True):
            sink.write(content)
        builder.begin(base.databases, Reached(base.transaction, base.transaction_at))

    def _transactions(self, checksums_from: int) -> Generator[Transaction]:
        """Yield the transactions after the base backup, comparing checksums along the way."""
        generation = self._generation
        base = self._base
        names = generation.names("checksums", checksums_from) if self._builder.verifies else []
        stored = zip(names, prefetch(generation.get_or_empty, names), strict=True)
        name, content = next(stored, ("", b""))

        for segment in generation.segments(base.index):
            for each in segment.transactions:
                while name and index_of(name) < each.entry:
                    self._compare(name, content)
                    name, content = next(stored, ("", b""))
                if each.entry > base.index:
                    self._later = [each]
                    yield each
                    self._seen = max(self._seen, each.at)

            while name and index_of(name) <= segment.last:  # now: the next segment may fail
                self._compare(name, content)
                name, content = next(stored, ("", b""))

        for last in chain([(name, content)], stored):
            self._compare(*last)

    def _verify_ahead(self, transactions: Iterator[Transaction]) -> None:
        """Continue up to the next checksums without writing, if they are near."""
        before = self._comparisons
        pages = 0
        with closing(self._builder.branch()) as self._builder, suppress(FileDamaged):
            for each in chain(self._later, transactions):
                pages += len(each.pages)
                if self._comparisons > before or pages > MAX_LOOKAHEAD:
                    return
                self._builder.apply([each], NEWEST)

    def _compare(self, name: str, content: bytes) -> None:
        builder = self._builder
        if not content or builder.reached.at < self._base.at:  # some pages may be newer until then
            return

        expected = Checksums.of(content)
        actual = builder.checksums()
        differing = {each for each in expected.databases if each not in builder.databases}
        for database, summed in actual.items():
            checksum = expected.databases.get(database)
            # Members leave out an empty database, which has one page.
            differs = summed.pages > 1 if checksum is None else summed.checksum != checksum
            if differs:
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
            self._compared = Reached(expected.entry, builder.reached.at)
