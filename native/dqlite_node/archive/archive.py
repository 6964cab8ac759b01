"""The contents of an archive, and how databases are put together from it.

docs/explanation/archive.md says why it is so.

| name | content |
|---|---|
| `generation/N` | where the generation begins |
| `N/log/FIRST` | a part of the log, from entry FIRST on; the next one begins where it ends |
| `N/landmarks/FIRST` | the large changes in that part |
| `N/clock/STAMP` | a jump of the clock before the transaction with this stamp |
| `N/data/INDEX-ATTEMPT/PLACE-NUMBER` | a piece of a database's file |
| `N/base/INDEX` | which pieces there are, and from when on they can be used |
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass
from itertools import chain
from os import PathLike
from pathlib import PurePosixPath
from typing import NamedTuple

from dqlite_dbapi.wire.log import Kind
from dqlite_node.archive.copy import Copy, Period, Reached, Survey
from dqlite_node.archive.store import open_store
from dqlite_node.data.clock import Jump, Tick, Timeline, jumps_in
from dqlite_node.data.part import Landmark, Part, Seal
from dqlite_node.errors import ArchiveError

AHEAD = 16  #: contents that are fetched at the same time, if they are small
MOST_AHEAD = 1 << 24  #: bytes of them
NEAR = 1000  #: entries before one in which its part is looked for first
FARTHER = 8
_GENERATION = re.compile("[0-9]{6}")


class Start(NamedTuple):
    """Where a generation begins: at entry `first`, after a transaction with its index and time.

    `at`: the time, in microseconds since 1970, from which on it counts. The generations before it
    know what was until then, also if both have it, as after a cluster was restored.
    """

    first: int
    at: int
    transaction: int
    transaction_at: int


class Place(NamedTuple):
    """How far the archive is: the generation, the next entry, and what the generation has."""

    generation: int
    start: Start
    next: int
    bytes: int = 0
    parts: int = 0


@dataclass(frozen=True)
class StoredBase:
    """A copy of the databases' files, which has everything up to entry `index`.

    It can be used from the time `at` on, since some pages are as they were then. `transaction` and
    `transaction_at` are those of the last transaction up to `index`. `folder` has the pieces, and
    `pieces` their number for each database. `bytes` and `parts`: what the generation had before.
    """

    folder: str
    index: int
    at: int
    transaction: int
    transaction_at: int
    databases: list[str]
    pieces: list[int]
    bytes: int
    parts: int


class Archive:
    """One archive. Methods raise ArchiveError if the store fails, or if something is damaged."""

    def __init__(
        self,
        location: str,
        key_file: str | PathLike[str] | None = None,
        timeout: float | None = None,
    ) -> None:
        """`location`: a folder, or a bucket such as `s3://bucket/folder`; see `open_store`."""
        self.location = location
        self.seal = Seal(key_file)
        self.store = open_store(location, timeout)

    # --- contents ---------------------------------------------------------------------------------

    def put(self, name: str, *content: bytes | memoryview) -> int:
        """Store a content, in pieces; return the bytes that it takes, 0 if the name exists."""
        stored = self.seal.close(name, content)
        return len(stored) if self.store.create(name, stored) else 0

    def get(self, name: str) -> bytes:
        """Return a content, checked."""
        stored = self.store.read(name)
        if stored is None:
            raise ArchiveError(f"{name} is missing in the archive {self.location}")
        return self.seal.open(name, stored)

    def generations(self) -> list[int]:
        """Return the numbers of the generations, in order."""
        found = set(map(_index, self.store.names("generation/")))
        for each in self.store.folders():
            if _GENERATION.fullmatch(each) and int(each) not in found and self._guess(int(each)):
                found.add(int(each))
        return sorted(found)

    def begin(self, generation: int, start: Start) -> bool:
        """Begin a generation; False if somebody else has."""
        return bool(self.put(f"generation/{generation:06}", json.dumps(start).encode()))

    def start(self, generation: int) -> Start:
        """Return where a generation begins."""
        name = f"generation/{generation:06}"
        stored = self.store.read(name)
        if stored is not None:
            return Start(*json.loads(self.seal.open(name, stored)))
        start = self._guess(generation)
        if start is None:
            raise ArchiveError(f"{name} is missing in the archive {self.location}")
        return start

    def _guess(self, generation: int) -> Start | None:
        """Return where a generation begins by what is left of it; None if nothing is.

        Its own record is the oldest content, and so the first that a lifecycle rule deletes.
        """
        for name in self.store.names(f"{generation:06}/log/", "", 1):
            first = self.part(name)
            return Start(first.first, first.transactions[0].at, 0, 0)
        for base in self.bases(generation)[:1]:
            return Start(base.index + 1, base.at, base.transaction, base.transaction_at)
        return None

    def bases(self, generation: int) -> list[StoredBase]:
        """Return the complete bases of a generation, in order."""
        names = self.store.names(f"{generation:06}/base/")
        return [StoredBase(**json.loads(each)) for each in _ahead(self.get, names)]

    def first_at(self, generation: int) -> int | None:
        """Return the first time to which a generation leads; None if it has no base yet."""
        start, bases = self.start(generation), self.bases(generation)
        prefix = f"{generation:06}/log/"
        if start.first == 1 and self.store.names(prefix, "", 1) in ([], [f"{prefix}{1:016}"]):
            return start.at
        usable = (each for each in bases if self._is_usable(generation, each))
        return next((max(start.at, each.at) for each in usable), None)

    def _is_usable(self, generation: int, base: StoredBase) -> bool:
        """Whether the oldest contents that a base needs are there; others may have deleted them."""
        names = self.part_names(generation, base.index + 1, 1)
        if (names and _index(names[0]) > base.index + 1) or (
            not names and base.at > base.transaction_at
        ):
            return False
        folder = f"{generation:06}/data/{base.folder}/"
        first = [f"{folder}{place}-{0:06}" for place, count in enumerate(base.pieces) if count]
        return not first or first[0] in self.store.names(folder)

    def can_restore(self, place: Place) -> bool:
        """Whether the newest state of a generation can be restored, as far as names tell."""
        has_parts = place.next == place.start.first or bool(
            self.part_names(place.generation, place.next - 1, 1)
        )
        bases = self.bases(place.generation)
        is_in_base = bool(bases) and bases[-1].index + 1 >= place.next
        return (has_parts or is_in_base) and self.first_at(place.generation) is not None

    def put_base(self, generation: int, base: StoredBase) -> None:
        """Make a base known, whose pieces are all there."""
        self.put(f"{generation:06}/base/{base.index:016}", json.dumps(asdict(base)).encode())

    def part_names(self, generation: int, index: int, most: int | None = None) -> list[str]:
        """Return the names of the part that has entry `index`, or would have it, and all later.

        `most`: no more than so many.
        """
        prefix, back = f"{generation:06}/log/", NEAR
        while True:
            limit = None if most is None else back + most
            names = self.store.names(prefix, f"{prefix}{max(index - back, 0):016}", limit)
            earlier = sum(_index(name) <= index for name in names)
            if earlier or back >= index:
                return names[max(earlier - 1, 0) :][:most]
            back *= FARTHER

    def part(self, name: str) -> Part:
        """Return a part of the log."""
        return Part.decode(self.get(name))

    def last_part(self, generation: int, index: int) -> Part | None:
        """Return the last part; it has entry `index` or is later, unless all are earlier."""
        names = self.part_names(generation, index)
        last = self.part(names[-1]) if names else None
        first = self.start(generation).first if last is None else last.last + 1
        return deque(chain([last], self._unlisted(generation, first)), 1)[0]

    def _unlisted(self, generation: int, first: int) -> Iterator[Part]:
        """Read the parts from entry `first` on by their names; some stores list them late."""
        while (stored := self.store.read(name := f"{generation:06}/log/{first:016}")) is not None:
            part = Part.decode(self.seal.open(name, stored))
            first = part.last + 1
            yield part

    def put_jumps(self, generation: int, jumps: Iterable[Jump]) -> None:
        """Store jumps of the clock, before the part in which they are."""
        for each in jumps:
            self.put(f"{generation:06}/clock/{each.at:020}", json.dumps(each).encode())

    def jumps(self, generation: int) -> list[Jump]:
        """Return the jumps of the clock in a generation."""
        names = self.store.names(f"{generation:06}/clock/")
        return [Jump(*json.loads(each)) for each in _ahead(self.get, names)]

    def last_tick(self, generation: int) -> Tick:
        """Return the newest stamp of a generation, and the offset of the clock then."""
        bases = self.bases(generation)
        part = self.last_part(generation, bases[-1].index + 1 if bases else 1)
        ticks = [Tick(each.at, each.offset) for each in part.transactions] if part else []
        return max(ticks, default=Tick(bases[-1].at if bases else 0), key=lambda each: each.at)

    def timeline(self, generation: int) -> Timeline:
        """Return what turns the stamps of a generation into times."""
        jumps, last = self.jumps(generation), self.last_tick(generation)
        next_offsets = [*(each.old for each in jumps[1:]), last.offset]
        if any(old not in (jump.new, None) for jump, old in zip(jumps, next_offsets, strict=False)):
            # A leader of an earlier release has written parts, and no record of a jump in them.
            parts = _ahead(self.get, self.store.names(f"{generation:06}/log/"))
            transactions = (each for part in parts for each in Part.decode(part).transactions)
            found = {each.at: each for each in (*jumps_in(transactions, Tick())[0], *jumps)}
            jumps = list(found.values())
        return Timeline(jumps, last)

    def _begun_at(self, generation: int, timeline: Timeline) -> int:
        """Return the stamp from which on a generation counts.

        One that was begun before its first transaction has the time of that moment. If a clock was
        ahead, transactions may have earlier stamps; they count unless older generations go as far.
        """
        at = self.start(generation).at
        starts = [each for each in timeline.jumps if each.at < at and not each.is_measured]
        earlier = [each for each in self.generations() if each < generation] if starts else []
        known = {jump.at for each in earlier for jump in self.jumps(each)}
        for jump in starts:
            if jump.at not in known:
                end = 0
                for before in map(self.timeline, earlier[-1:]):
                    end = before.time(before.last)
                return min(at, max(jump.at, end + 1 - jump.new))
        return at

    def _reach(self, generation: int, timeline: Timeline) -> tuple[int, int | None]:
        """Return the stamps from which on a generation counts, and can be restored."""
        begun_at, first = self._begun_at(generation, timeline), self.first_at(generation)
        if first is not None and begun_at < first == self.start(generation).at:
            first = max([begun_at, *(each.at for each in self.bases(generation)[:1])])
            first = begun_at if self.start(generation).first == 1 else first
        return begun_at, first

    # --- going back -------------------------------------------------------------------------------

    def restore(self, until: int, copy: Copy) -> None:
        """Put the databases together as they were at `until`, in microseconds since 1970.

        See also `Copy.aim`.
        """
        wanted = until
        for generation in reversed(self.generations()):
            timeline = self.timeline(generation)
            until = copy.aim(wanted, timeline)
            begun_at, first = self._reach(generation, timeline)
            if (first is None or first > until) and begun_at <= until:  # others have older states
                if first is not None:
                    break
                raise ArchiveError(
                    f"the archive {self.location} lacks a copy of the databases for this time",
                    hint="the leader may be storing it; `dqlite-py history` shows other times",
                )
            if first is None or first > until:
                continue
            bases = [each for each in self.bases(generation) if each.at <= until]
            if bases:
                self._load(generation, bases[-1], copy)
            self._apply(generation, bases[-1].index if bases else 0, until, copy)
            return
        raise ArchiveError(
            f"the archive {self.location} does not reach back so far",
            hint="`dqlite-py history` shows from when on it does",
        )

    def _load(self, generation: int, base: StoredBase, copy: Copy) -> None:
        for place, name in enumerate(base.databases):
            sink = copy.sink(name)
            if sink is not None:
                folder = f"{generation:06}/data/{base.folder}"
                names = [f"{folder}/{place}-{number:06}" for number in range(base.pieces[place])]
                for piece in _ahead(self.get, names):
                    sink.write(piece)
        copy.begin(base.databases, Reached(base.transaction, base.transaction_at))

    def _apply(self, generation: int, after: int, until: int, copy: Copy) -> None:
        for part in self._parts(generation, after):
            wanted = [each for each in part.transactions if each.entry > after]
            if not copy.apply(wanted, until):
                break
        copy.finish()

    def _parts(self, generation: int, after: int) -> Iterator[Part]:
        """Read the parts after an entry; ArchiveError if one is missing between them."""
        last = after
        for part in map(Part.decode, _ahead(self.get, self.part_names(generation, after + 1))):
            if part.first > last + 1:
                raise ArchiveError(
                    f"the archive {self.location} lacks the entries {last + 1} to {part.first - 1}"
                )
            last = max(last, part.last)
            yield part
        yield from self._unlisted(generation, last + 1)

    # --- what there is ----------------------------------------------------------------------------

    def survey(self, most: int) -> Survey:
        """Find out from when to when it reaches, and at least its `most` newest landmarks."""
        return Survey.of(self.periods(most))

    def periods(self, most: int) -> list[Period]:
        """Do the same as `survey`, with stamps in place of times."""
        periods: list[Period] = []
        for generation in reversed(self.generations()):
            timeline = self.timeline(generation)
            begun_at, first = self._reach(generation, timeline)
            if first is None:
                continue
            found: list[Landmark] = []
            names = self.store.names(f"{generation:06}/landmarks/") if most > 0 else []
            for content in _ahead(self.get, reversed(names)):
                found += [
                    Landmark(at, database, rows, Kind(kind))
                    for at, database, rows, kind in json.loads(content)
                    if at >= begun_at  # the generations before have what is older
                ]
                if len(found) >= most:
                    break
            most -= len(found)
            periods.insert(0, Period(first, max(first, timeline.last), found, timeline))
        return periods

    def put_landmarks(self, generation: int, first: int, landmarks: Iterable[Landmark]) -> None:
        """Store the landmarks of the part that begins with entry `first`."""
        rows = [(*each[:3], int(each.kind)) for each in landmarks]
        if rows:
            self.put(f"{generation:06}/landmarks/{first:016}", json.dumps(rows).encode())

    def check(self) -> int:
        """Read everything; return the number of contents. ArchiveError for the first problem."""
        return sum(map(self._check, self.generations()))

    def _check(self, generation: int) -> int:
        while True:
            oldest = self._oldest(generation)
            try:
                return self._read_all(generation)
            except ArchiveError:
                if self._oldest(generation) == oldest:
                    raise
                # What is missing was removed meanwhile, since it had become too old.

    def _oldest(self, generation: int) -> list[list[str]]:
        kinds = ("base", "log")
        return [self.store.names(f"{generation:06}/{kind}/", "", 1) for kind in kinds]

    def _read_all(self, generation: int) -> int:
        count, bases = len(self.jumps(generation)), self.bases(generation)
        for base in bases:
            folder = f"{generation:06}/data/{base.folder}"
            names = [
                f"{folder}/{place}-{number:06}"
                for place, pieces in enumerate(base.pieces)
                for number in range(pieces)
            ]
            count += sum(1 for _ in _ahead(self.get, names)) + 1
        names = self.store.names(f"{generation:06}/log/", "", 1)
        if names:  # only what comes before a copy of the databases may be gone
            after = bases[0].index if bases else self.start(generation).first - 1
            count += sum(1 for _ in self._parts(generation, min(after, _index(names[0]) - 1)))
        return count


def _index(name: str) -> int:
    return int(PurePosixPath(name).name)


def _ahead(fetch: Callable[[str], bytes], names: Iterable[str]) -> Iterator[bytes]:
    """Call `fetch` for each name, and for the next ones meanwhile; give the results in order.

    The size of each result tells how many are fetched at the same time from then on.
    """
    pending: deque[Future[bytes]] = deque()
    ahead = 1
    with ThreadPoolExecutor(AHEAD) as pool:
        try:
            for name in names:
                pending.append(pool.submit(fetch, name))
                while len(pending) > ahead:
                    content = pending.popleft().result()
                    ahead = min(MOST_AHEAD // (len(content) + 1), AHEAD)
                    yield content
            while pending:
                yield pending.popleft().result()
        finally:
            for each in pending:
                each.cancel()
