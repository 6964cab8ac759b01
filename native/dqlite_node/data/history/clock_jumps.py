"""Jumps of the leaders' clocks, and which transaction a time means in spite of them.

Each transaction has a stamp, which never goes back and does not follow a jump of the clock, and
the offset of the clock from the stamp (native/member/replication/stamps.c). Histories and archives
are ordered by stamps. All numbers are microseconds. docs/explanation/archive.md has the rules.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from dqlite_dbapi.wire.log import Elapsed, Transaction

TOLERANCE = 1_000_000  #: smaller steps of a clock are no jumps, as in stamps.c
SKEW = 60_000_000  #: by which the clock of a reader may be behind that of the leader
_LONGEST_WRONG = 3_600_000_000  #: for a clock that became wrong or right while nobody watched
MAX_JUMPS = 8  #: within one period with a wrong clock


class Tick(NamedTuple):
    """The stamp of a transaction, and the offset of the clock then; None if that is not known."""

    at: int = 0
    offset: int | None = None


class Jump(NamedTuple):
    """Between the transactions with the stamps `before` and `at`, the clock may have jumped.

    `old` and `new` are their offsets. `is_measured`: the stamps tell how much time has passed.
    Otherwise, as after a restart, they only tell what the clock showed.
    """

    before: int
    at: int
    old: int
    new: int
    is_measured: bool

    @property
    def step(self) -> int:
        """How far the clock has jumped ahead; if not measured, with the time that has passed."""
        return self.new - self.old + (0 if self.is_measured else self.at - self.before)

    @property
    def is_certain(self) -> bool:
        """Whether the clock did jump. One that is later after a restart need not have."""
        return self.step < -TOLERANCE or (self.is_measured and self.step > TOLERANCE)


def jumps_in(transactions: Iterable[Transaction], last: Tick) -> tuple[list[Jump], Tick]:
    """Return the jumps up to the end of some transactions, which follow `last`, and their last."""
    found = []
    for each in transactions:
        if each.at:
            old = each.offset if last.offset is None else last.offset
            if old != each.offset or each.elapsed is Elapsed.UNKNOWN:
                is_measured = each.elapsed is Elapsed.MEASURED
                found.append(Jump(last.at, each.at, old, each.offset, is_measured))
            last = Tick(each.at, each.offset)
    return found, last


class WrongClock(NamedTuple):
    """The clock was `error` ahead, after the stamp `before` and until before the stamp `after`."""

    before: int
    after: int
    error: int


class Ambiguous(Exception):
    """A time may mean each of two stamps, because the clock has jumped by `step`."""

    def __init__(self, step: int, *stamps: int) -> None:
        super().__init__(step, *stamps)
        self.step = step
        self.stamps = sorted(set(stamps))


class Timeline:
    """Turns times into stamps and back.

    `wrong`: the periods in which a clock has left the right time and has come back to it. Times in
    them are corrected. `open`: other jumps, which may have made the clock right or wrong.
    """

    def __init__(self, jumps: Iterable[Jump] = (), last: Tick = Tick()) -> None:  # noqa: B008
        """`last`: of the newest transaction."""
        self.jumps = sorted(set(jumps))
        self.last = last.at
        first = self.jumps[0].old if self.jumps else last.offset or 0
        #: The right offset before each jump and after the last one; None: it cannot be known.
        self._offsets: list[int | None] = [first, *(each.new for each in self.jumps)]
        self.wrong = sorted(self._correct())
        self._borders = list(self._remaining())
        self._first = first
        self.open = [each for each, _ in self._borders if each.is_certain]

    def _correct(self) -> Iterator[WrongClock]:
        """Find the jumps that undo each other, and correct the offsets between them."""
        jumps, used = self.jumps, set[int]()
        pairs = [
            (first, last)
            for first in range(len(jumps))
            for last in range(first + 1, min(first + MAX_JUMPS, len(jumps)))
            if _undo_each_other(jumps[first : last + 1])
        ]

        def unlikeliness(pair: tuple[int, int]) -> tuple[bool, int]:
            """A clock that goes to and fro was rather right when it agreed with the stamps."""
            return jumps[pair[0]].old != 0, jumps[pair[1]].at - jumps[pair[0]].at

        for first, last in sorted(pairs, key=unlikeliness):
            if used & {first, last} or any(first < each < last for each in used):
                continue
            used.update(range(first, last + 1))
            for run in range(first + 1, last + 1):
                self._offsets[run] = None
                if all(each.is_measured for each in jumps[first:run]):
                    self._offsets[run] = jumps[first].old
                elif all(each.is_measured for each in jumps[run : last + 1]):
                    self._offsets[run] = jumps[last].new
            begin, end = jumps[first], jumps[last]
            yield WrongClock(begin.before, end.at, begin.step if begin.is_certain else -end.step)

    def _remaining(self) -> Iterator[tuple[Jump, int]]:
        """Yield the jumps with the right offsets.

        Those around transactions whose times are unknown become one. The number is the stamp of
        the last such transaction, or 0.
        """
        before, old = 0, 0
        for jump, earlier, new in zip(self.jumps, self._offsets, self._offsets[1:], strict=False):
            if earlier is not None:
                before, old = jump.before, earlier
            if new is not None:
                is_measured = jump.is_measured and earlier is not None
                untimed = jump.before if earlier is None else 0
                yield Jump(before, jump.at, old, new, is_measured), untimed

    def time(self, stamp: int) -> int:
        """Return the time of a stamp; by the clock of the leader, where no better one is known."""
        run = bisect_right(self.jumps, stamp, key=lambda each: each.at)
        offset = self._offsets[run]
        return stamp + (self.jumps[run - 1].new if offset is None else offset)

    def stamp(self, time: int, now: int) -> int:
        """Return the stamp up to which transactions were before `time`; or raise `Ambiguous`.

        `now`: by the clock of the reader, which shows that a clock was wrong if it was later.
        """
        stamp, own = time - self._first, -1
        for place, (jump, _) in enumerate(self._borders):
            if jump.at + jump.new <= time:
                stamp, own = time - jump.new, place
        if own + 1 < len(self._borders):  # the time is before the next jump
            following, untimed = self._borders[own + 1]
            stamp = min(stamp, following.at - 1)
            if stamp > following.before and not following.is_measured:
                if untimed:
                    error = next(e.error for e in self.wrong if e.before <= untimed < e.after)
                    raise Ambiguous(error, following.before, untimed)
                if following.before and time <= now < following.at + following.new - SKEW:
                    raise Ambiguous(following.step, following.before, max(self.last, following.at))
        begun = 0
        for jump, _ in self._borders:
            if jump.is_certain and time >= begun + min(jump.old, jump.new):
                stamp = self._near(jump, time, now, stamp)
            begun = jump.at
        return stamp

    def _near(self, jump: Jump, time: int, now: int, stamp: int) -> int:
        """Return `stamp`, unless the time is so close to a jump that it may mean another one."""
        margin = max(-jump.step, 0)
        lowest, highest = sorted((jump.old, jump.new))
        if not jump.before + lowest - margin <= time < jump.at + highest + margin:
            return stamp
        by_old, by_new = time - jump.old, time - jump.new
        if time <= now + TOLERANCE:
            if jump.step < 0 and jump.before + jump.old > now + TOLERANCE:  # it is right now
                if by_new >= jump.at:
                    return stamp
                if jump.is_measured:
                    return by_new
            elif jump.step > 0 and jump.at + jump.new > now + TOLERANCE:  # it is wrong now
                return by_old
        if jump.is_measured and self.is_same(by_old, by_new):
            return by_new
        raise Ambiguous(jump.step, *(min(each, self.last) for each in (by_old, by_new)))

    def is_same(self, one: int, other: int) -> bool:
        """Whether it is known that no transaction is between two stamps."""
        low, high = sorted((one, other))
        is_between = any(each.before <= low and high < each.at for each in self.jumps)
        return low == high or low >= self.last or is_between

    def name(self, stamp: int, now: int) -> int | None:
        """Return a time that means this stamp; None if there is no such time."""
        for time in (self.time(stamp + 1) - 1, self.time(stamp)):
            try:
                if self.is_same(self.stamp(time, now), stamp):
                    return time
            except Ambiguous:
                continue
        return None


def _undo_each_other(jumps: Sequence[Jump]) -> bool:
    """Whether the clock goes on after these jumps as if they had not been."""
    first, last = jumps[0], jumps[-1]
    back = -min(first.step, last.step)
    if back <= TOLERANCE or not first.before:
        return False
    rest = sum(each.step for each in jumps)
    if all(each.is_measured for each in jumps):
        return abs(rest) <= TOLERANCE
    # The rest is the time for which no member ran. If that is not much less than the jump, the
    # clock may as well have been right after a long stop.
    is_brief = last.before - first.at <= max(back, _LONGEST_WRONG)
    return -TOLERANCE <= rest <= back // 2 and is_brief
