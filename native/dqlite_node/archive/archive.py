"""The contents of an archive, and how databases are put together from it.

docs/explanation/archive.md says why it is so.

| name | content |
|---|---|
| `generation/N` | where the generation begins |
| `N/log/FIRST` | a part of the log, from entry FIRST on; the next one begins where it ends |
| `N/landmarks/FIRST` | the large changes in that part |
| `N/data/INDEX-ATTEMPT/PLACE-NUMBER` | a piece of a database's file |
| `N/base/INDEX` | which pieces there are, and from when on they can be used |
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass
from os import PathLike
from pathlib import PurePosixPath
from typing import NamedTuple

from dqlite_dbapi.wire.log import Kind
from dqlite_node.archive.copy import Copy, Reached, Survey
from dqlite_node.archive.store import open_store
from dqlite_node.data.part import Landmark, Part, Seal
from dqlite_node.errors import ArchiveError

AHEAD = 16  #: contents that are fetched at the same time, if they are small
MOST_AHEAD = 1 << 26  #: bytes of them; a large transaction alone may have more
NEAR = 1000  #: entries before one in which its part is looked for first
FARTHER = 8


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

    def __init__(self, location: str, key_file: str | PathLike[str] | None = None) -> None:
        """`location`: a folder, or a bucket such as `s3://bucket/folder`."""
        self.location = location
        self.seal = Seal(key_file)
        self.store = open_store(location)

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
        return [int(PurePosixPath(each).name) for each in self.store.names("generation/")]

    def begin(self, generation: int, start: Start) -> bool:
        """Begin a generation; False if somebody else has."""
        return bool(self.put(f"generation/{generation:06}", json.dumps(start).encode()))

    def start(self, generation: int) -> Start:
        """Return where a generation begins."""
        return Start(*json.loads(self.get(f"generation/{generation:06}")))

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
        return max(start.at, bases[0].at) if bases else None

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

    # --- going back -------------------------------------------------------------------------------

    def restore(self, until: int, copy: Copy) -> None:
        """Put the databases together as they were at `until`, in microseconds since 1970."""
        for generation in reversed(self.generations()):
            first = self.first_at(generation)
            if first is None and self.start(generation).at <= until:  # others have an older state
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

    # --- what there is ----------------------------------------------------------------------------

    def survey(self, most: int) -> Survey:
        """Find out from when to when it reaches, and at least its `most` newest landmarks."""
        spans: list[tuple[int, int]] = []
        found: list[Landmark] = []
        for generation in reversed(self.generations()):
            first, bases = self.first_at(generation), self.bases(generation)
            if first is None:
                continue
            names = self.part_names(generation, bases[-1].index + 1 if bases else 1)
            last = max(each.at for each in self.part(names[-1]).transactions) if names else first
            spans.insert(0, (first, max(first, last)))
            names = self.store.names(f"{generation:06}/landmarks/") if len(found) < most else []
            begun_at = self.start(generation).at  # the generations before have what is older
            for content in _ahead(self.get, reversed(names)):
                found += [
                    Landmark(at, database, rows, Kind(kind))
                    for at, database, rows, kind in json.loads(content)
                    if at >= begun_at
                ]
                if len(found) >= most:
                    break
        return Survey(spans, found)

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
        count, bases = 0, self.bases(generation)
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
