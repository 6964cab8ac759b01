"""Which transactions a time means after jumps of the clock; without members."""

from __future__ import annotations

import random

import pytest

from dqlite_dbapi.wire.log import Elapsed, Transaction
from dqlite_node.data.history.clock_jumps import Ambiguous, Tick, Timeline, jumps_in

SECOND, HOUR, YEAR = 10**6, 3600 * 10**6, 365 * 86400 * 10**6
START = 55 * YEAR
ERRORS = [sign * size for sign in (1, -1) for size in (HOUR, 30 * 24 * HOUR, 50 * YEAR)]


class Log:
    """Writes stamps as native/member/replication/stamps.c does, and knows the true times."""

    def __init__(self, seed):
        self.random, self.now = random.Random(seed), START
        self.transactions, self.times = [], []

    def write(self, error=0, *, restart=False):
        """Add some transactions while the clock is wrong by `error`."""
        for _ in range(self.random.randint(1, 5)):
            passed = self.random.randint(2 * SECOND, 20 * SECOND)
            self.now += passed
            clock, elapsed = self.now + error, Elapsed.UNKNOWN
            last = self.transactions[-1] if self.transactions else None
            if last is None or (restart and clock > last.at):
                at = clock
            elif restart:
                at = max(clock - last.offset, last.at + SECOND)
            else:
                at = last.at + passed
                elapsed = Elapsed.USUAL if clock - at == last.offset else Elapsed.MEASURED
            stamped = Transaction("", {}, 1, 0, at, offset=clock - at, elapsed=elapsed)
            self.transactions.append(stamped)
            self.times.append(self.now)
            restart = False
        return self

    def answers(self, later):
        """For a moment after each transaction: whether it comes back; None if it is refused."""
        timeline, found = Timeline(*jumps_in(self.transactions, Tick())), []
        for count, time in enumerate(self.times, 1):
            try:
                stamp = timeline.timestamp(time + SECOND, self.now + later)
            except Ambiguous:
                found.append(None)
            else:
                found.append(sum(each.at <= stamp for each in self.transactions) == count)
        return found


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("restarts", ["none", "to the wrong clock", "to the right clock"])
def test_times_resolve_correctly_after_a_temporarily_wrong_clock(error, restarts):
    for seed in range(20):
        log = Log(seed).write().write(restart=True)
        log.write(error, restart="wrong" in restarts).write(restart="right" in restarts)
        log.write(restart=True)
        for later in (2 * SECOND, 60 * YEAR):
            assert set(log.answers(later)) == {True}


@pytest.mark.parametrize("error", ERRORS)
def test_times_resolve_correctly_after_repeated_clock_jumps(error):
    for seed in range(20):
        log = Log(seed).write().write(error).write().write(error).write(2 * error // 3).write()
        assert set(log.answers(60 * YEAR)) == {True}


@pytest.mark.parametrize("error", ERRORS)
def test_wrong_clock_between_two_restarts_affects_only_that_run(error):
    """Only the times of its own transactions are lost."""
    for seed in range(20):
        log = Log(seed).write()
        before = len(log.times)
        wrong = len(log.write(error, restart=True).times)
        found = log.write(restart=True).answers(60 * YEAR)
        assert set(found[before - 1 : wrong]) == {None}
        assert {*found[: before - 1], *found[wrong:]} == {True}


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("is_corrected", [False, True])
def test_single_clock_jump_never_gives_a_wrong_restore_point(error, is_corrected):
    """Nothing tells whether it has made the clock right, except a time that is still to come."""
    for seed in range(20):
        log = Log(seed).write(error * is_corrected).write(error * (not is_corrected))
        assert False not in log.answers(60 * YEAR)
        soon = log.answers(2 * SECOND)
        assert False not in soon
        assert error < 0 or set(soon) == {True}


@pytest.mark.parametrize("error", [HOUR, -HOUR])
def test_restart_with_a_lasting_clock_error_gives_no_wrong_restore_point(error):
    for seed in range(20):
        assert False not in Log(seed).write().write(error, restart=True).answers(2 * SECOND)


def test_times_long_before_a_clock_jump_still_resolve():
    log = Log(0).write()
    log.now += 5 * HOUR
    log.write().write(-HOUR)
    assert log.answers(SECOND)[0] is True


def test_long_downtime_is_not_mistaken_for_a_wrong_clock():
    log = Log(0).write()
    log.now += 9 * HOUR
    log.write(restart=True).write(-HOUR)
    timeline = Timeline(*jumps_in(log.transactions, Tick()))
    assert not timeline.wrong
    assert [each.step for each in timeline.open] == [-HOUR]
