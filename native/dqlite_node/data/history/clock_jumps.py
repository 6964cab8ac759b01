"""Maps wall-clock times to transactions, even if a leader's clock has jumped.

Each transaction has a monotonic timestamp, which ignores clock jumps, and the wall clock's offset
from it (native/member/replication/stamps.c). Histories and archives are ordered by timestamp; a
"time" is a wall-clock time. Both are in microseconds. See archive/README.md.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from dqlite_dbapi.wire.log import Elapsed, Transaction

TOLERANCE = 1_000_000  #: smaller steps of a clock are no jumps, as in stamps.c
SKEW = 60_000_000  #: by which the clock of a reader may be behind that of the leader
_MAX_WRONG_PERIOD = 3_600_000_000  #: for a clock that was changed while no member ran
MAX_JUMPS = 8  #: within one period with a wrong clock


class Tick(NamedTuple):
    """A transaction's timestamp, and the wall clock's offset from it (None if unknown)."""

    at: int = 0
    offset: int | None = None


class Jump(NamedTuple):
    """A possible clock jump between the transactions with the timestamps `before` and `at`.

    `old` and `new` are their offsets. `is_measured`: the timestamps reflect the elapsed time.
    Otherwise, as after a restart, they only reflect what the clock showed.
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
    """Return the jumps in `transactions`, which follow the tick `last`, and their last tick."""
    jumps = []
    for each in transactions:
        if each.at:
            old = each.offset if last.offset is None else last.offset
            if old != each.offset or each.elapsed is Elapsed.UNKNOWN:
                is_measured = each.elapsed is Elapsed.MEASURED
                jumps.append(Jump(last.at, each.at, old, each.offset, is_measured))
            last = Tick(each.at, each.offset)
    return jumps, last


class WrongClock(NamedTuple):
    """The clock was ahead by `error` strictly between the timestamps `before` and `after`."""

    before: int
    after: int
    error: int


class Ambiguous(Exception):
    """A time maps to two timestamps, because the clock jumped by `step`."""

    def __init__(self, step: int, *timestamps: int) -> None:
        super().__init__(step, *timestamps)
        self.step = step
        self.timestamps = sorted(set(timestamps))


class Timeline:
    """Converts between wall-clock times and timestamps.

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
        jumps = self.jumps
        used = set[int]()
        pairs = []
        for first in range(len(jumps)):
            for last in range(first + 1, min(first + MAX_JUMPS, len(jumps))):
                if _cancel_out(jumps[first : last + 1]):
                    pairs.append((first, last))

        def unlikeliness(pair: tuple[int, int]) -> tuple[bool, int]:
            """If a clock jumps back and forth, trust it where it agreed with the timestamps."""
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

            begin = jumps[first]
            end = jumps[last]
            yield WrongClock(begin.before, end.at, begin.step if begin.is_certain else -end.step)

    def _remaining(self) -> Iterator[tuple[Jump, int]]:
        """Yield the jumps with the right offsets.

        Those around transactions whose times are unknown become one. The number is the timestamp of
        the last such transaction, or 0.
        """
        before = 0
        old = 0
        for jump, earlier, new in zip(self.jumps, self._offsets, self._offsets[1:], strict=False):
            if earlier is not None:
                before = jump.before
                old = earlier
            if new is not None:
                is_measured = jump.is_measured and earlier is not None
                untimed = jump.before if earlier is None else 0
                yield Jump(before, jump.at, old, new, is_measured), untimed

    def time(self, timestamp: int) -> int:
        """Return the time of a timestamp: corrected if possible, else by the leader's clock."""
        run = bisect_right(self.jumps, timestamp, key=lambda each: each.at)
        offset = self._offsets[run]
        return timestamp + (self.jumps[run - 1].new if offset is None else offset)

    def timestamp(self, time: int, now: int) -> int:
        """Return the timestamp up to which transactions were before `time`.

        `now`: by the clock of the reader, which shows that a clock was wrong if it was later.
        Raises `Ambiguous` if a clock jump lets the time mean two timestamps.
        """
        timestamp = time - self._first
        own = -1
        for index, (jump, _) in enumerate(self._borders):
            if jump.at + jump.new <= time:
                timestamp = time - jump.new
                own = index

        if own + 1 < len(self._borders):  # the time is before the next jump
            following, untimed = self._borders[own + 1]
            timestamp = min(timestamp, following.at - 1)
            if timestamp > following.before and not following.is_measured:
                if untimed:
                    error = next(e.error for e in self.wrong if e.before <= untimed < e.after)
                    raise Ambiguous(error, following.before, untimed)
                if following.before and time <= now < following.at + following.new - SKEW:
                    raise Ambiguous(following.step, following.before, max(self.last, following.at))

        begun = 0
        for jump, _ in self._borders:
            if jump.is_certain and time >= begun + min(jump.old, jump.new):
                timestamp = self._resolve_near(jump, time, now, timestamp)
            begun = jump.at
        return timestamp

    def _resolve_near(self, jump: Jump, time: int, now: int, timestamp: int) -> int:
        """Return `timestamp`, unless `time` is so close to the jump that it may map elsewhere."""
        margin = max(-jump.step, 0)
        lowest, highest = sorted((jump.old, jump.new))
        if not jump.before + lowest - margin <= time < jump.at + highest + margin:
            return timestamp

        by_old = time - jump.old
        by_new = time - jump.new
        if time <= now + TOLERANCE:
            if jump.step < 0 and jump.before + jump.old > now + TOLERANCE:  # it is right now
                if by_new >= jump.at:
                    return timestamp
                if jump.is_measured:
                    return by_new
            elif jump.step > 0 and jump.at + jump.new > now + TOLERANCE:  # it is wrong now
                return by_old

        if jump.is_measured and self.is_same(by_old, by_new):
            return by_new
        raise Ambiguous(jump.step, *(min(each, self.last) for each in (by_old, by_new)))

    def is_same(self, one: int, other: int) -> bool:
        """Whether it is known that no transaction is between two timestamps."""
        low, high = sorted((one, other))
        is_between = any(each.before <= low and high < each.at for each in self.jumps)
        return low == high or low >= self.last or is_between

    def name(self, timestamp: int, now: int) -> int | None:
        """Return a time that means this timestamp, or None if there is no such time."""
        for time in (self.time(timestamp + 1) - 1, self.time(timestamp)):
            try:
                if self.is_same(self.timestamp(time, now), timestamp):
                    return time
            except Ambiguous:
                continue
        return None


def _cancel_out(jumps: Sequence[Jump]) -> bool:
    """Whether these jumps cancel out."""
    first = jumps[0]
    last = jumps[-1]
    back = -min(first.step, last.step)
    if back <= TOLERANCE or not first.before:
        return False

    rest = sum(each.step for each in jumps)
    if all(each.is_measured for each in jumps):
        return abs(rest) <= TOLERANCE

    # The rest is the time for which no member ran. If that is not much less than the jump, the
    # clock may as well have been right after a long stop.
    is_brief = last.before - first.at <= max(back, _MAX_WRONG_PERIOD)
    return -TOLERANCE <= rest <= back // 2 and is_brief
