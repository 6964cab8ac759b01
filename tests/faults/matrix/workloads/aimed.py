"""Workloads whose large COMMITs are rare, so that a fault has to aim at them."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Sequence
from typing import Any

from tests.faults.matrix.workloads.base import Workload


class AimedWorkload(Workload):
    """A writer rests on `is_wanted`, and reports each transaction by `commits` and `has_ended`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.is_wanted = threading.Event()  #: a fault waits for a COMMIT
        self._begins = threading.Event()
        self._commits: list[tuple[float, float]] = []  # from when to when
        self._took = 0.0  # seconds of the last COMMIT that has succeeded

    def aim(self, chance: random.Random) -> None:
        """Have a COMMIT begin, and wait for a part of the time that it takes."""
        self._begins.clear()
        self.is_wanted.set()
        self._begins.wait(10.0)
        self.is_wanted.clear()
        time.sleep(chance.uniform(0, min(self._took, 0.5)))

    def hits(self, moments: Sequence[float]) -> int:
        """Count the moments at which a large COMMIT was under way."""
        return sum(any(start < at < end for start, end in self._commits) for at in moments)

    def commits(self) -> float:
        """Report that a COMMIT is sent next; returns the time of the monotonic clock."""
        self._begins.set()
        return time.monotonic()

    def has_ended(self, begun: Sequence[float], is_done: bool) -> None:
        """Report the end of a transaction; `begun`: what `commits` gave for each attempt."""
        if begun:
            self._commits.append((begun[0], time.monotonic()))
        if is_done:
            self._took = time.monotonic() - begun[-1]
