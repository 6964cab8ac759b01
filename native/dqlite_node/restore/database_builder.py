"""Rebuilds databases as of a target time, from pages and transactions."""

from __future__ import annotations

import tempfile
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from pathlib import Path
from typing import IO, NamedTuple

from dqlite_dbapi.backup.base_files import PagedSink
from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.wire.log import PAGE, ChunkTracker, MissingChunks, Transaction
from dqlite_node.archive.restore_points import Stamp, ambiguous, timestamp_of
from dqlite_node.data.base.page_changes import now
from dqlite_node.data.history.clock_jumps import SKEW, Ambiguous, Timeline
from dqlite_node.data.log.packed_segment import Landmark
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.streaming_checksum import ChecksumSink

MAX_BUFFERED = 1 << 23  #: bytes of pages in memory, before they are written
BATCH_PAGES = 256  #: pages in one read or write
RECENT = 60.0  #: seconds for which a time counts as now


class Reached(NamedTuple):
    """The entry and timestamp of the last transaction that was applied."""

    entry: int
    at: int


class Period(NamedTuple):
    """A restorable range without gaps: its first and last timestamp, landmarks, and timeline.

    `limit`: why there are no earlier ones, if that is known. `has_new_owner`: another cluster has
    written the period before it. `writer`: of an archive's period, see `Generation.writer`.
    """

    first: int
    last: int
    landmarks: list[Landmark]
    timeline: Timeline
    limit: str = ""
    has_new_owner: bool = False
    writer: str = ""


class Survey(NamedTuple):
    """The restorable time ranges, in microseconds since 1970, and their landmarks."""

    spans: list[tuple[int, int]]
    landmarks: list[Landmark]

    @classmethod
    def of(cls, periods: Iterable[Period]) -> Survey:
        """Turn the timestamps of some periods into times."""
        spans = []
        landmarks = []
        for first, last, own, timeline, *_ in periods:
            spans.append((timeline.time(first), timeline.time(last)))
            landmarks += [each._replace(at=timeline.time(each.at)) for each in own]
        return cls(spans, landmarks)


class _Spool:
    """Holds the pages of an incomplete transaction in a temporary file."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._file: IO[bytes] | None = None
        self._numbers = array("I")

    def add(self, pages: dict[int, memoryview]) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile(dir=self._folder)  # noqa: SIM115 - see `clear`
        self._file.write(b"".join(pages.values()))
        self._numbers.extend(pages)

    def take(self) -> Iterator[dict[int, memoryview]]:
        """Yield the pages, the last ones first, so that their space is free again at once."""
        while self._file is not None and (batch := self._numbers[-BATCH_PAGES:]):
            del self._numbers[-BATCH_PAGES:]
            self._file.seek(len(self._numbers) * PAGE)
            content = memoryview(self._file.read(len(batch) * PAGE))
            self._file.truncate(len(self._numbers) * PAGE)
            yield {each: content[at * PAGE : (at + 1) * PAGE] for at, each in enumerate(batch)}

    def clear(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = None
        self._numbers = array("I")


class Builder:
    """Rebuilds databases, each into its own sink. Call `finish` or `close` at the end."""

    def __init__(
        self,
        open_sink: Callable[[str], PagedSink | None],
        drop_sink: Callable[[str], object],
        folder: Path | None = None,
        *,
        verifies: bool = True,
    ) -> None:
        """`open_sink` gets the name of a database, and returns None if it is not wanted.

        `drop_sink` gets that of a wanted one that was removed. `folder`: where the pages of a large
        transaction wait for its commit; by default the system's one for temporary files.
        `verifies`: False to accept an archive's result without the members' checksums.
        """
        self.verifies = verifies
        self._assembly = ChunkTracker()
        self._spool = _Spool(folder)
        self._drop_sink = drop_sink
        self._open_sink = open_sink

        self._sinks: dict[str, PagedSink | None] = {}
        self._pages: dict[tuple[str, int], bytes] = {}
        self._sizes: dict[str, int] = {}
        self.databases: set[str] = set()  #: those that currently exist
        self.reached = Reached(0, 0)

        self._has_time = True  # the last transaction has a timestamp
        self._is_now = True  # the present state was requested, and reached
        self._began = now()
        self.timeline = Timeline()  #: of the history that it comes from
        self._offset = 0  # of the clock at the last transaction
        self._is_exact = False  # a timestamp was asked for

        #: The checksums of the wanted databases, if `restart` has asked for them.
        self._sums: dict[str, ChecksumSink] | None = None
        self.compared = 0  #: the entry at which the members' checksums matched; 0: none
        self.unverified = ""  #: why nothing proves the result; "" if something does
        self.writer = ""  #: from an archive: `Generation.writer` of the last transaction

    def restart(self, *, has_checksums: bool = False) -> None:
        """Forget all that was written. `has_checksums`: compute those of the databases from now."""
        self.close()
        for name in list(self._sinks):
            self.remove(name)

        self._assembly = ChunkTracker()
        self._sums = {} if has_checksums else None
        self._has_time = True
        self.compared = 0
        self.unverified = ""
        self.begin((), Reached(0, 0))

    def checksums(self) -> Mapping[str, ChecksumSink]:
        """Return those of the wanted databases, after the transactions that were applied so far."""
        self.flush()
        return {name: each for name, each in (self._sums or {}).items() if name in self.databases}

    def branch(self) -> Builder:
        """Return a builder that continues from here, but only computes checksums.

        It takes over the incomplete transaction, so this one must get no further ones.
        """
        self.flush()
        other = Builder(lambda _: None, lambda _: None)
        other._sums = {name: each.detached() for name, each in (self._sums or {}).items()}
        other._sinks.update(other._sums)
        other._assembly = self._assembly
        other._spool, self._spool = self._spool, other._spool
        other.begin(self.databases, self.reached)
        return other

    def set_target(self, until: int, timeline: Timeline) -> int:
        """Note the target of the restore, and return its timestamp: see `timestamp_of`."""
        self.timeline = timeline
        self._is_exact = isinstance(until, Stamp)
        return timestamp_of(until, timeline, self._began)

    @property
    def time(self) -> float:
        """When the last transaction in it happened, in seconds since 1970."""
        at = self.reached.at
        known = self.timeline.time(at)
        return (known if self.timeline.jumps or known != at else at + self._offset) / 1e6

    def sink(self, database: str) -> PagedSink | None:
        """Return where a database goes, or None if it is not wanted."""
        if database == FREE_PLACE:
            return None

        if database not in self._sinks:
            sink = self._open_sink(database)
            if sink is not None and self._sums is not None:
                sink = self._sums[database] = ChecksumSink(sink)
            self._sinks[database] = sink
            if sink is not None:
                sink.begin(0)
        return self._sinks[database]

    def begin(self, databases: Iterable[str], reached: Reached) -> None:
        """Set the starting state: the existing databases, and their last transaction."""
        self.databases = set(databases) - {FREE_PLACE}
        self.reached = reached

    def apply(self, transactions: Iterable[Transaction], until: int) -> bool:
        """Apply transactions in order.

        Stops and returns False at the first one after the timestamp `until`.
        """
        self._is_now = self.timeline.time(until) > self._began - RECENT * 1e6
        for each in transactions:
            if each.at > until:
                self._check_clock(each, until)
                self._is_now = False
                return False
            self._has_time = bool(each.at)
            if self._add(each):
                self._offset = each.offset
                self.reached = Reached(each.entry, max(each.at, self.reached.at))
        return True

    def _add(self, entry: Transaction) -> bool:
        """Apply or spool an entry; return whether it commits a transaction."""
        name = entry.database
        incomplete = self._assembly.first
        try:
            completed = self._assembly.add(entry)
        except MissingChunks as error:
            raise ArchiveError(str(error)) from error

        if completed is not None and entry.removes:
            self.remove(name)
        elif completed is not None:
            if completed.chunks:
                for pages in self._spool.take():
                    self.write(completed.last._replace(pages=pages))
            self.write(completed.last)
            self.databases.add(name)

        if self._assembly.first != incomplete:  # it is committed or abandoned
            self._spool.clear()
        if not entry.commits and self.sink(name) is not None:
            self._spool.add(entry.pages)
        return completed is not None

    def _check_clock(self, later: Transaction, until: int) -> None:
        """Raise ArchiveError if a transaction seems later only because a clock was ahead.

        If the jump has no record, its only sign is a time that is still to come.
        """
        is_known = self._is_exact or any(each.at == later.at for each in self.timeline.jumps)
        ahead = min(later.at, self.timeline.time(later.at)) - self._began
        if not is_known and until <= self._began and ahead > SKEW:
            raise ambiguous(Ambiguous(ahead, later.at - 1, later.at))

    def remove(self, database: str) -> None:
        """Forget a database, and what was written of it."""
        self.databases.discard(database)
        if self._sinks.pop(database, None) is not None:
            self._pages = {key: page for key, page in self._pages.items() if key[0] != database}
            self._sizes.pop(database, None)
            if self._sums:
                self._sums.pop(database, None)
            self._drop_sink(database)

    def write(self, transaction: Transaction) -> None:
        """Write the pages of a transaction over those that are there."""
        name = transaction.database
        if self.sink(name) is None:
            return

        for number, page in transaction.pages.items():
            self._pages[name, number] = bytes(page)  # a view would pin its whole segment
        if transaction.size is not None:
            self._sizes[name] = transaction.size
        if len(self._pages) * PAGE > MAX_BUFFERED:
            self.flush()

    def finish(self) -> None:
        """Flush the remaining pages. Raises ArchiveError if the time of the result is unknown."""
        self.close()
        if not self._has_time and not self._is_now:
            raise ArchiveError(
                "a plain libdqlite member, or an older version, led the cluster then, and wrote no"
                " timestamps"
            )
        self.flush()

    def close(self) -> None:
        """Drop the pages of a transaction that has not been committed by now."""
        self._spool.clear()

    def flush(self) -> None:
        """Write the pages that are in memory, and give the files their sizes."""
        keys = sorted(key for key in self._pages if key[1] <= self._sizes.get(key[0], key[1]))
        # Within a run of consecutive pages, page number minus list index is constant.
        for (name, _), run in groupby(enumerate(keys), lambda e: (e[1][0], e[1][1] - e[0])):
            consecutive = [key for _, key in run]
            sink = self.sink(name)
            for start in range(0, len(consecutive), BATCH_PAGES):
                batch = consecutive[start : start + BATCH_PAGES]
                if sink is not None:
                    sink.patch((batch[0][1] - 1) * PAGE, b"".join(self._pages[e] for e in batch))

        for name, size in self._sizes.items():
            sink = self.sink(name)
            if sink is not None:
                sink.resize(size * PAGE)

        self._pages.clear()
        self._sizes.clear()
