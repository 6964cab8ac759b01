"""Slows down the guessing of passwords, by delaying answers.

Failures count for one address and one name together. So they never delay another user at that
address, or the same user at another one, and the right password gets in after its delay.
"""

from __future__ import annotations

import time
from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager

FREE_FAILURES = 10  #: failures that are answered at once
DELAY_STEP = 0.1  #: seconds of delay for each further failure
MAX_DELAY = 1.0  #: seconds
RESET_AFTER = 60.0  #: seconds without a failure after which the earlier ones are forgotten
MAX_WAITING = 64  #: attempts of one address and name that are delayed at a time
MAX_KEYS = 4096

Key = tuple[str, str]  #: the host of a peer, and the name that it has given


class Throttle:
    """The failed logins at one member. Not thread safe."""

    def __init__(self) -> None:
        self._failures: OrderedDict[Key, tuple[int, float]] = OrderedDict()  # count, last time
        self._waiting: Counter[Key] = Counter()

    def delay(self, key: Key) -> float:
        """Return the seconds that the next attempt has to wait for its answer."""
        excess = max(self._count(key) + 1 - FREE_FAILURES, 0)
        return min(excess * DELAY_STEP, MAX_DELAY)

    def is_full(self, key: Key) -> bool:
        """Whether so many attempts are waiting that the next one must not be checked."""
        return self._waiting[key] >= MAX_WAITING

    @contextmanager
    def waiting(self, key: Key) -> Iterator[None]:
        """Count an attempt while it is delayed."""
        self._waiting[key] += 1
        try:
            yield
        finally:
            self._waiting[key] -= 1
            if not self._waiting[key]:
                del self._waiting[key]

    def note_failure(self, key: Key) -> None:
        """Count a failure; beyond `MAX_KEYS`, the oldest key is evicted."""
        self._failures[key] = self._count(key) + 1, time.monotonic()
        self._failures.move_to_end(key)
        if len(self._failures) > MAX_KEYS:
            self._failures.popitem(last=False)

    def note_success(self, key: Key) -> None:
        """Forget the failures."""
        self._failures.pop(key, None)

    def _count(self, key: Key) -> int:
        count, last = self._failures.get(key, (0, 0.0))
        return count if time.monotonic() < last + RESET_AFTER else 0
