"""Goes back in the history of one member: in its directory, or over the network while it runs.

The files of the databases may change while they are copied. So at least the steps that they have
made meanwhile are undone, and then as many as it takes: see `dqlite_node.data.history.store`.

Each file is read with its checksums. Damage is an error only if the wanted moment depends on it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import NamedTuple

from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import Transaction
from dqlite_node.archive.checked_builder import CheckedCopy
from dqlite_node.archive.database_builder import Copy, Period, Reached, Survey
from dqlite_node.archive.restore_points import NEWEST, Stamp, show_stamp
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.base.checkpoint_record import Mark
from dqlite_node.data.base.reader import read_mark
from dqlite_node.data.directory.state_files import BASE, BASE_AND_LOG, HISTORY
from dqlite_node.data.history.clock_jumps import Tick, Timeline, jumps_in
from dqlite_node.data.history.log_scan import WholeLog, lost_entries
from dqlite_node.data.history.retention import BEFORE, LANDMARKS, REMOVED
from dqlite_node.data.history.store import CLOCK, LIMIT, WITH_SUMS, clock_of, landmarks
from dqlite_node.data.history.undo_pages import NotKept, read_step
from dqlite_node.data.lineage import Source, last_tick
from dqlite_node.data.log.packed_segment import Landmark, Part
from dqlite_node.data.log.reader import Files, LocalFiles, LogReader, all_segments, read_part
from dqlite_node.errors import ArchiveError, FileDamaged, LogCut

TOO_OLD = "the history of this member does not reach back so far"
SEE = "`dqlite-py history` shows how far back it reaches"
_TORN = (
    "the log file %s ends in an incomplete write, as after a power cut; the result ends with entry"
    " %d (another member or the archive may have later ones)"
)
_ENDS = (
    "the directory's log ends at %s, before the requested time %s; if the cluster committed"
    " anything in between, the result lacks it"
)
_ATTEMPTS = 3
_STEP = re.compile(rf"{HISTORY}/(\d+)-(\d+)\.{BEFORE}")
_NEEDED = re.compile(rf"{BASE_AND_LOG.pattern}|{HISTORY}/[^.].*")
_LANDMARKS = re.compile(rf"{HISTORY}/(\d+)-(\d+)\.{LANDMARKS}")

_log = get_logger("dqlite_node")


class _Step(NamedTuple):
    """The file `name` leads from the state at entry `last` back to that at `first`."""

    last: int
    first: int
    name: str


class _State(NamedTuple):
    """A copy has the state of `mark`, and the log leads from it to the stamps from `since` on."""

    mark: Mark
    since: int


class _PassingOver(NamedTuple):
    """Like `suppress(FileDamaged)`, but adds the error to `damage`."""

    damage: list[FileDamaged]

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        if isinstance(error, FileDamaged):
            self.damage.append(error)
        return isinstance(error, FileDamaged)


class MemberHistory:
    """What a member can give back. `damage` has the errors of the files that it did without."""

    def __init__(
        self,
        files: Files,
        ids: Callable[[], Iterable[int]] = tuple,
        warnings: Iterable[str] = (),
        *,
        is_secured: bool = False,
    ) -> None:
        """`ids` returns those of the members and the founder of its cluster.

        `warnings` are logged after a restore, unless they are empty.
        """
        self._warnings = list(filter(None, warnings))
        self._ids = ids
        self._is_secured = is_secured
        self._files = files
        self.damage: list[FileDamaged] = []

    # --- restoring --------------------------------------------------------------------------------

    def restore(self, until: int, copy: Copy) -> None:
        """Put the databases together as they were at `until`, in microseconds since 1970.

        ArchiveError if the history does not reach so far, FileDamaged if there is no way there
        without a damaged file; see also `Copy.aim`.
        """
        with self._reading():
            is_newest = until >= NEWEST  # then jumps do not matter, and the log is read only once
            until = copy.aim(until, Timeline() if is_newest else self._scan()[0])
            checked = CheckedCopy(self._files, copy)
            if damage := self._attempt(until, checked, from_oldest=False):
                checked.restart()
                try:  # older steps or the log may have what is damaged
                    has_failed = bool(self._attempt(until, checked, from_oldest=True))
                except ArchiveError:
                    has_failed = True
                if has_failed:
                    raise damage
                self.damage.append(damage)
            copy.finish()
        for warning in self._warnings:
            _log.warning("%s", warning)

    def _attempt(
        self, until: int, checked: CheckedCopy, *, from_oldest: bool
    ) -> FileDamaged | None:
        """Restore; return the damage that another beginning may avoid, and raise any other."""
        copy = checked.copy
        try:
            mark = self._begin(until, checked, from_oldest=from_oldest)
        except FileNotFoundError:  # the oldest files are deleted now and then
            raise self._too_old() from None
        except FileDamaged as damage:
            return damage
        copy.begin(mark.databases, Reached(mark.transaction, mark.at))
        log, is_at_end = WholeLog(self._files, mark.index), False
        try:
            is_at_end = all(checked.apply(each, until) for each in log)
        except FileDamaged as damage:
            if copy.reached.at != until:  # else whatever follows is later
                raise _with_last_moment(damage, copy) from None
        if log.torn:
            _log.warning(_TORN, log.torn, log.last)
        # Unlike a running member, a directory does not know how far the leader's log goes.
        if (
            is_at_end
            and 0 < copy.reached.at < until < NEWEST
            and isinstance(self._files, LocalFiles)
        ):
            _log.warning(_ENDS, *(show_stamp(copy.timeline, at) for at in (copy.reached.at, until)))
        try:
            checked.check(sorted(copy.databases))
        except FileDamaged as damage:
            return damage
        return None

    def _begin(self, until: int, checked: CheckedCopy, *, from_oldest: bool) -> Mark:
        """Bring a copy to a state before `until`: the newest one, or the oldest."""
        if from_oldest and self._begins_before(until):
            return Mark()
        found = None
        for state in self._states(checked):
            found = state.mark if state.since <= until else None
            if found and not from_oldest:
                break
        if found:
            return found
        if not self._begins_before(until):
            raise next(iter(self._lost_files(steps_only=True)), None) or self._too_old()
        checked.restart()
        return Mark()

    def _begins_before(self, until: int) -> bool:
        """Whether the log still has its first entry, so that a copy can begin without files."""
        first = self._first_transaction()
        return first is not None and first.at <= until

    def _states(self, checked: CheckedCopy) -> Iterator[_State]:
        """Copy the files, and undo one step after the other; yield the states, newest first."""
        first = read_mark(self._files)
        for name, place in first.places.items():
            self._load(name, place, checked)
        state = read_mark(self._files)
        # The log has what the member has written over some pages meanwhile.
        yield _State(first, state.at if state.begun == state.index else NEWEST)
        for step in self._steps_back(state, self._files.names()):
            later, state = state, self._undo(step.name, checked)
            for name in later.places.keys() - state.places.keys():  # created in this step
                checked.remove(name)
            if step.first <= first.index:
                yield _State(state, state.at)

    def _load(self, database: str, place: int, checked: CheckedCopy) -> None:
        file = f"{BASE}/{place}"
        with suppress(FileNotFoundError):
            return checked.load(file, database)
        now = read_mark(self._files)
        checked.remove(database)
        if now.begun == now.index and now.places.get(database) == place:
            try:  # it may have been removed and created again
                return checked.load(file, database)
            except FileNotFoundError:
                if read_mark(self._files) == now:
                    raise self._files.damaged(file, "it is missing") from None
        # It was removed meanwhile, which a step and the log have.
        return checked.note_wrong(file, database, [1])

    def _undo(self, step: str, checked: CheckedCopy) -> Mark:
        """Write the old pages of a step; return the state before it."""
        about, pages = read_step(self._files, step)
        for name, file in about.get(REMOVED, {}).items():
            checked.remove(name)  # a later database may have had the name
            try:
                checked.load(f"{HISTORY}/{file}", name, has_sums=file in about.get(WITH_SUMS, ()))
            except FileNotFoundError:
                if step not in self._files.names():  # the member deletes that first
                    raise
                raise self._files.damaged(f"{HISTORY}/{file}", "it is missing") from None
        checked.copy.flush()  # or a later, smaller size could cut off pages that come before theirs
        for each in pages:
            if isinstance(each, NotKept):
                checked.note_not_kept(step, *each)
            else:
                checked.write(each)
        return Mark.of(about["mark"])

    def _limit(self) -> str:
        """Return why the member has deleted older files; "" if it has recorded no reason."""
        with suppress(FileNotFoundError), self._passing_over():
            return str(read_part(self._files, f"{HISTORY}/{LIMIT}").about["why"])
        return ""

    def _too_old(self) -> ArchiveError:
        limit = self._limit()
        return ArchiveError(f"{TOO_OLD}: {limit}" if limit else TOO_OLD, hint=SEE)

    # --- looking at all of it ---------------------------------------------------------------------

    def check(self) -> int:
        """Read all that a restore of any moment needs; return the number of the member's files.

        FileDamaged for the first file that is damaged or missing.
        """
        with self._reading():
            self._period(NEWEST)
            checked = CheckedCopy(self._files, Copy(lambda _: None, str), reads_all=True)
            with suppress(FileNotFoundError):  # the oldest files are deleted now and then
                for mark, since in self._states(checked):
                    if since == mark.at:
                        checked.check(mark.places)
            for first, last, _ in all_segments(self._files.names()).closed:
                with suppress(LogCut):
                    self._read_segment(first, last)
            if self.damage:
                raise self.damage[0]
            return sum(bool(_NEEDED.fullmatch(name)) for name in self._files.names())

    def _read_segment(self, first: int, last: int) -> list[Transaction]:
        """Return the transactions of a closed segment; FileDamaged or LogCut."""
        reader, found = LogReader(self._files, checksum), list[Transaction]()
        done, before = first - 1, -1
        while before < done < last:
            before = done
            done, transactions = reader.read(done, last, NEWEST)
            found += transactions
        return found

    def is_secured(self) -> bool:
        """Whether the member has, or has had, a secret or a certificate."""
        return self._is_secured

    def source(self) -> Source:
        """Return the member's cluster, and how far its log goes."""
        return Source(tuple(self._ids()), last_tick(self._files).at)

    def survey(self, most: int) -> Survey:
        """Find out from when to when it reaches, and at least its `most` newest landmarks."""
        return Survey.of(self.periods(most))

    def periods(self, most: int) -> list[Period]:
        """Do the same as `survey`, with stamps in place of times."""
        with self._reading():
            return [self._period(most)]

    def _period(self, most: int) -> Period:
        timeline, last_at, found = self._scan()
        names = self._files.names()
        first_at = self._first_state(names)
        for match in filter(None, map(_LANDMARKS.fullmatch, sorted(names, reverse=True))):
            if len(found) >= most:
                break
            # The segment may have been in the log a moment ago.
            found = list(dict.fromkeys([*found, *self._landmarks(match)]))
        self.damage += self._lost_files()
        return Period(first_at, max(first_at, last_at), found, timeline, self._limit())

    def _landmarks(self, file: re.Match[str]) -> list[Landmark]:
        with suppress(FileNotFoundError, LogCut):  # the oldest files are deleted now and then
            with self._passing_over():
                return list(landmarks(read_part(self._files, file[0])))
            with self._passing_over():
                return Landmark.of(self._read_segment(int(file[1]), int(file[2])))
        return []

    def _scan(self) -> tuple[Timeline, int, list[Landmark]]:
        """Read the log that is not in the history yet: for all jumps, last stamp and landmarks."""
        for _ in range(_ATTEMPTS):
            names, known = self._files.names(), None
            with suppress(FileNotFoundError), self._passing_over():
                known = read_part(self._files, f"{HISTORY}/{CLOCK}")
            closed = all_segments(names).closed
            kept = [each.last for each in closed if each.name.startswith(HISTORY)]
            # Without the file of jumps, the kept log tells them.
            after = max(kept) if kept and known else self._first_entry(names) - 1
            with suppress(LogCut):  # it was cut meanwhile
                return self._scan_after(after, known)
        return self._scan_after(read_mark(self._files).index, known)

    def _scan_after(self, last: int, known: Part | None) -> tuple[Timeline, int, list[Landmark]]:
        known = known or Part(0, 0, [], {})
        jumps, tick = clock_of(known)
        if known.last < last:  # an earlier release has kept the log since then
            tick = Tick()
        log, found = WholeLog(self._files, last), list[Landmark]()
        while True:
            with self._passing_over():
                for transactions in log:
                    found += Landmark.of(transactions)
                    new, tick = jumps_in((e for e in transactions if e.entry > known.last), tick)
                    jumps += new
                break
            if not log.skip():
                break
        return Timeline(jumps, tick), tick.at, found

    def _first_state(self, names: Mapping[str, int]) -> int:
        """Return the time of the first state to which the files and the log lead."""
        with self._passing_over():
            if (first := self._first_transaction()) and first.at:
                return first.at
        state = read_mark(self._files)
        for step in reversed(self._steps_back(state, names)):
            with suppress(FileNotFoundError), self._passing_over():
                return Mark.of(read_step(self._files, step.name)[0]["mark"]).at
        return state.at

    # --- the files --------------------------------------------------------------------------------

    def _first_transaction(self) -> Transaction | None:
        """Return the first transaction of all, if the log still has it."""
        with suppress(LogCut):
            reader = LogReader(self._files, checksum)
            return next(iter(reader.read(0, self._files.last_entry(), 1)[1]), None)
        return None

    def _first_entry(self, names: Mapping[str, int]) -> int:
        closed = all_segments(names).closed
        return closed[0].first if closed else read_mark(self._files).index + 1

    def _steps_back(self, state: Mark, names: Mapping[str, int]) -> list[_Step]:
        """Return the steps that lead back from `state` to where the log begins, newest first."""
        entry, first, found = state.begun, self._first_entry(names), []
        for step in sorted(_steps(names), reverse=True):
            if step.last == entry and step.first + 1 >= first:
                found.append(step)
                entry = step.first
        return found

    def _lost_files(self, *, steps_only: bool = False) -> list[FileDamaged]:
        """Return the errors for the gaps between steps, and between segments."""
        files = self._files
        # A listing may miss a file that the member moves meanwhile.
        (steps, log), (steps_again, log_again) = (_gaps(files.names()) for _ in range(2))
        found = [
            files.damaged(f"{HISTORY}/{first:016}-{last:016}.{BEFORE}", "it is missing")
            for first, last in sorted(steps & steps_again)
        ]
        lost = () if steps_only else sorted(log & log_again)
        return found + [lost_entries(files, first, last) for first, last in lost]

    def _passing_over(self) -> _PassingOver:
        return _PassingOver(self.damage)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """Let the member keep its log during the block; then log the damage that it met."""
        self.damage = []
        with self._files.loan():
            yield
        for message in dict.fromkeys(each.message for each in self.damage):
            _log.warning("continuing without a damaged file: %s", message)


def _steps(names: Mapping[str, int]) -> list[_Step]:
    matches = filter(None, map(_STEP.fullmatch, names))
    return [_Step(int(each[2]), int(each[1]), each[0]) for each in matches]


def _gaps(names: Mapping[str, int]) -> tuple[set[tuple[int, int]], set[tuple[int, int]]]:
    """Return the first and last entry of each missing step, and of each missing part of the log."""
    steps, log = pairwise(sorted(_steps(names))), pairwise(all_segments(names).closed)
    return (
        {(one.last, other.first) for one, other in steps if one.last < other.first},
        {(one.last + 1, other.first - 1) for one, other in log if one.last + 1 < other.first},
    )


def _with_last_moment(damage: FileDamaged, copy: Copy) -> FileDamaged:
    """Add the last moment before damage in the log to its hint."""
    if copy.reached.at:
        damage.hint = f"{damage.hint}; --at {Stamp(copy.reached.at)} is the last time before it"
    return damage
