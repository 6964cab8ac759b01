"""Retry policy: exponential backoff with jitter and a cap."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

from dqlite_dbapi.errors import BusySnapshot, ConnectionLost, Error, NotLeader, Timeout

#: A number in [0, 1). Not the global generator of `random`: a program that seeds it must get the
#: same numbers as without the driver.
draw = random.SystemRandom().random


def delays(first: float, cap: float, jitter: Callable[[], float]) -> Iterator[float]:
    """Yield delays in seconds forever, each between half of the current step and all of it."""
    step = first
    while True:
        yield step * (0.5 + 0.5 * jitter())
        step = min(step * 2, cap)


#: An operation is not retried after it has lost this many connections.
_MAX_LOSSES = 2
#: After how many conflicts a concurrent transaction is repeated under the write lock.
_MAX_CONFLICTS = 2


class Losses:
    """Counts the connections lost during one operation, which may itself be the cause."""

    def __init__(self) -> None:
        self._count = 0

    def allow(self, error: Error) -> bool:
        """Record why an attempt failed. Returns False if no member should get the work again."""
        is_silent = isinstance(error, (ConnectionLost, Timeout)) and error.code is None
        self._count += error._losses or (is_silent and not isinstance(error, NotLeader))
        return self._count < _MAX_LOSSES

    def pass_on(self, error: Error) -> None:
        """Let an outer loop that gets `error`, such as `run_transaction`, count all of these."""
        error._losses = self._count


class Retries:
    """Decides whether failed work is tried again, and when: the one rule for all repetitions.

    Work that was certainly not applied is repeated until the deadline, with growing pauses.
    """

    def __init__(
        self,
        deadline: float,
        clock: Callable[[], float],
        jitter: Callable[[], float],
        max_retries: int | None = None,
    ) -> None:
        """`deadline`: in seconds of `clock`. `max_retries`: maximum number of repetitions."""
        self.deadline = deadline
        self.failures = 0  #: so far
        self._clock = clock
        self._max_retries = max_retries
        self._pauses = delays(0.01, 0.25, jitter)
        self.losses = Losses()
        self._conflicts = 0

    @property
    def is_last(self) -> bool:
        """Whether the next attempt is the last one that the number of retries allows."""
        return self.failures == self._max_retries

    @property
    def needs_lock(self) -> bool:
        """Whether the next attempt has to keep the write lock, so that it meets no conflict."""
        return self._conflicts >= (1 if self.is_last else _MAX_CONFLICTS)

    def pause(self, error: Error, *, is_harmless: bool = False) -> float | None:
        """Return the seconds to wait before the next attempt, or None to raise `error` instead.

        `is_harmless`: whether the work may be applied twice, so that its outcome may be unknown.
        """
        self.failures += 1
        self._conflicts += isinstance(error, BusySnapshot)

        is_repeatable = error.is_retryable or (is_harmless and error.is_ambiguous)
        if not (self.losses.allow(error) and is_repeatable):
            return None
        if self._max_retries is not None and self.failures > self._max_retries:
            return None

        seconds = next(self._pauses)
        return seconds if self._clock() + seconds < self.deadline else None


class StatementRetries(Retries):
    """The retries of one call that began at `started`, and its waits for another writer."""

    def __init__(
        self,
        started: float,
        deadline: float,
        busy_timeout: float,
        clock: Callable[[], float],
        jitter: Callable[[], float],
    ) -> None:
        """All times are seconds of `clock`."""
        super().__init__(deadline, clock, jitter)
        self.started = started
        self.busy_timeout = busy_timeout
        self._busy_pauses = delays(0.001, 0.05, jitter)
        self._busy_deadline: float | None = None

    def busy_pause(self, since: float) -> float | None:
        """Seconds to wait for the other writer, None when the busy timeout is over.

        `since`: when the statement began to wait.
        """
        now = self._clock()
        if self._busy_deadline is None:
            self._busy_deadline = min(since + self.busy_timeout, self.deadline)
        remaining = self._busy_deadline - now
        return min(next(self._busy_pauses), remaining) if remaining > 0 else None
