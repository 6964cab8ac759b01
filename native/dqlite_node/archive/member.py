"""Goes back in the history of one member: in its directory, or over the network while it runs.

The files of the databases may change while they are copied. So at least the steps that they have
made meanwhile are undone, and then as many as it takes: see `dqlite_node.data.history`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, TypeVar

from dqlite_node.archive.copy import Copy, Period, Reached, Survey
from dqlite_node.data.clock import Tick, Timeline, jumps_in
from dqlite_node.data.history import CLOCK, LIMIT, clock_of, landmarks
from dqlite_node.data.history_room import BEFORE, LANDMARKS, LOG, PARTS, REMOVED, SEGMENT
from dqlite_node.data.log_reader import HISTORY, Files, LogReader
from dqlite_node.data.mark import Mark
from dqlite_node.data.old_pages import read_step
from dqlite_node.data.part import Landmark, Part, Seal
from dqlite_node.errors import ArchiveError, LogCut

T = TypeVar("T")
NEWEST = 2**58  #: later than every stamp
AT_ONCE = 1 << 23  #: bytes that are read at a time
TOO_OLD = "the history of this member does not reach back so far"
SEE = "`dqlite-py history` shows from when on it does"
_ATTEMPTS = 3
_STEP = re.compile(rf"{HISTORY}/(\d+)-(\d+)\.{BEFORE}")
_PART = re.compile(rf"{HISTORY}/(\d+)-(\d+)\.(?:{LOG}|{SEGMENT}|{PARTS})")
_LANDMARKS = re.compile(rf"{HISTORY}/\d+-\d+\.{LANDMARKS}")


class MemberHistory:
    """What a member can give back."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._seal = Seal()
        self._log = LogReader(files)

    def restore(self, until: int, copy: Copy) -> None:
        """Put the databases together as they were at `until`, in microseconds since 1970.

        ArchiveError if the history does not reach so far; see also `Copy.aim`.
        """
        is_newest = until >= NEWEST  # then jumps do not matter, and the log is read only once
        until = copy.aim(until, Timeline() if is_newest else self._scan()[0])
        try:
            state = self._begin(until, copy)
        except FileNotFoundError:  # the oldest files are deleted now and then
            raise self._too_old() from None
        last_entry, last = self._files.last_entry(), state.index
        while last < last_entry:
            before = last
            last, transactions = self._log.read(last, last_entry, AT_ONCE)
            if not copy.apply(transactions, until) or last == before:
                break
        copy.finish()

    def _begin(self, until: int, copy: Copy) -> Mark:
        """Copy the files, and undo what they have made since a moment before `until`."""
        first = self._mark()
        for name, place in first.places.items():
            try:
                self._load(f"base/{place}", name, copy)
            except FileNotFoundError:
                now = self._mark()
                # It may have been removed meanwhile, which a step and the log have.
                if now.places.get(name) == place and now.begun == now.index == first.index:
                    raise
        state = self._mark()
        if state.begun == state.index and state.at <= until:
            copy.begin(first.databases, Reached(first.transaction, first.at))
            return first  # the log has what may be missing in some pages
        entry = state.begun
        steps = self._steps(entry)
        while state.at > until or entry > first.index:
            step = steps.pop() if steps else (0, 0, "")
            if step[1] != entry:
                return self._from_the_start(until, copy)
            later, state, entry = state, self._undo(step[2], copy), step[0]
            for name in later.places.keys() - state.places.keys():  # created in this step
                copy.remove(name)
        copy.begin(state.databases, Reached(state.transaction, state.at))
        return state

    def _undo(self, step: str, copy: Copy) -> Mark:
        """Write the old pages of a step; return the state before it."""
        parts = self._parts_of(step)
        head = next(parts)
        for name, file in head.about.get(REMOVED, {}).items():
            copy.remove(name)  # a later database may have had the name
            self._load(f"{HISTORY}/{file}", name, copy)
        copy.flush()  # or a later, smaller size could cut off pages that come before their own
        for part in chain([head], parts):
            for each in part.transactions:
                copy.write(each)
        return _mark_of(head)

    def _parts_of(self, step: str) -> Iterator[Part]:
        return read_step(step, partial(self._files.read, step))

    def _limit(self) -> str:
        """Return why the member has deleted older files; "" if it has recorded no reason."""
        try:
            return str(self._read(f"{HISTORY}/{LIMIT}").about["why"])
        except (FileNotFoundError, ArchiveError):
            return ""

    def _too_old(self) -> ArchiveError:
        limit = self._limit()
        return ArchiveError(f"{TOO_OLD}: {limit}" if limit else TOO_OLD, hint=SEE)

    def _load(self, file: str, database: str, copy: Copy) -> None:
        """Copy a whole file, if its database is wanted."""
        sink, at = copy.sink(database), 0
        while sink is not None and (piece := self._files.read(file, at, AT_ONCE)):
            sink.write(piece)
            at += len(piece)

    def _from_the_start(self, until: int, copy: Copy) -> Mark:
        """Begin without files, if the log still has its first entry."""
        try:
            _, transactions = self._log.read(0, self._files.last_entry(), 1)
        except LogCut:
            transactions = []
        if not transactions or transactions[0].at > until:
            raise self._too_old()
        copy.begin((), Reached(0, 0))
        return Mark()

    def survey(self, most: int) -> Survey:
        """Find out from when to when it reaches, and at least its `most` newest landmarks."""
        return Survey.of(self.periods(most))

    def periods(self, most: int) -> list[Period]:
        """Do the same as `survey`, with stamps in place of times."""
        while True:
            try:
                return [self._period(most)]
            except FileNotFoundError:  # the oldest files are deleted now and then
                continue

    def _period(self, most: int) -> Period:
        timeline, last_at, found = self._scan()
        names = self._files.names()
        first_at = self._first_state(names)
        for name in sorted(filter(_LANDMARKS.fullmatch, names), reverse=True):
            if len(found) >= most:
                break
            # The segment may have been in the log a moment ago.
            found = list(dict.fromkeys([*found, *landmarks(self._read(name))]))
        return Period(first_at, max(first_at, last_at), found, timeline, self._limit())

    def _scan(self) -> tuple[Timeline, int, list[Landmark]]:
        """Read the log that is not in the history yet: for all jumps, last stamp and landmarks."""
        for _ in range(_ATTEMPTS):
            names = self._files.names()
            kept = [int(match[2]) for name in names if (match := _PART.fullmatch(name))]
            with suppress(LogCut):  # it was cut meanwhile
                return self._scan_after(max(kept, default=self._first_entry(names) - 1))
        return self._scan_after(self._mark().index)

    def _scan_after(self, last: int) -> tuple[Timeline, int, list[Landmark]]:
        try:
            known = self._read(f"{HISTORY}/{CLOCK}")
        except FileNotFoundError:
            known = Part(0, 0, [], {})
        jumps, tick = clock_of(known)
        if known.last < last:  # an earlier release has kept the log since then
            tick = Tick()
        last_entry, found = self._files.last_entry(), list[Landmark]()
        while last < last_entry:
            before = last
            last, transactions = self._log.read(last, last_entry, AT_ONCE)
            found += Landmark.of(transactions)
            new, tick = jumps_in((each for each in transactions if each.entry > known.last), tick)
            jumps += new
            if last == before:
                break
        return Timeline(jumps, tick), tick.at, found

    def _first_state(self, names: Mapping[str, int]) -> int:
        """Return the time of the first state to which the files and the log lead."""
        try:
            _, transactions = self._log.read(0, self._files.last_entry(), 1)
        except LogCut:
            transactions = []
        if transactions and transactions[0].at:
            return transactions[0].at
        state, first = self._mark(), self._first_entry(names)
        last, oldest = state.begun, ""
        for index, entry, name in reversed(self._steps(last)):
            if entry != last or index + 1 < first:
                break
            last, oldest = index, name
        return _mark_of(next(self._parts_of(oldest))).at if oldest else state.at

    def _first_entry(self, names: Mapping[str, int]) -> int:
        closed = [
            name.removeprefix(f"{HISTORY}/").partition("-")
            for name in names
            if name[0].isdigit() or _PART.fullmatch(name)
        ]
        return min((int(first) for first, _, _ in closed), default=self._mark().index + 1)

    def _steps(self, until: int) -> list[tuple[int, int, str]]:
        """Return the steps that can be undone: first and last entry, and the file.

        `until`: up to where the files may have been changed. A later step may have begun since.
        """
        matches = map(_STEP.fullmatch, self._files.names())
        found = [(int(match[1]), int(match[2]), match[0]) for match in matches if match]
        return sorted((each for each in found if each[1] <= until), key=lambda each: each[1])

    def _mark(self) -> Mark:
        try:
            return self._decoded("base/mark", Mark.from_json)
        except FileNotFoundError:
            return Mark()

    def _read(self, name: str) -> Part:
        return self._decoded(name, lambda content: Part.decode(self._seal.open(name, content)))

    def _decoded(self, name: str, decode: Callable[[bytes], T]) -> T:
        """Read a small file. One that the member replaces meanwhile may end like the new one."""
        content = self._files.read(name)
        while True:
            try:
                return decode(content)
            except (ArchiveError, ValueError):
                earlier, content = content, self._files.read(name)
                if content == earlier:
                    raise


def _mark_of(part: Part) -> Mark:
    values: dict[str, Any] = part.about["mark"]
    return Mark(**{**values, "databases": tuple(values["databases"])})
