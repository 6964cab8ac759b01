"""When a member is started again after its process has ended by itself."""

from __future__ import annotations

import os
import threading
import weakref
from typing import Any

FIRST_DELAY, GROWTH, LONGEST_DELAY = 0.1, 4, 5.0  #: seconds, factor, seconds


class RestartPolicy:
    """Says how long to wait before each start: 0.1 s at first, then longer, up to 5 s.

    Crashes are answered `most` times within `window` seconds; the next start waits until the window
    has room again. Starts for other reasons, such as a disk that was away, are not limited.
    """

    def __init__(self, most: int, window: float = 60.0) -> None:
        self._most = most
        self._window = window
        self._starts: list[tuple[float, bool]] = []  # when, and whether it answers a crash

    def delay(self, now: float, *, after_crash: bool) -> float | None:
        """Return the seconds to wait before the next start; None if there must be none."""
        if after_crash and not self._most:
            return None
        self._starts = [start for start in self._starts if now - start[0] < self._window]
        wait = min(FIRST_DELAY * GROWTH ** len(self._starts), LONGEST_DELAY)
        answers = [when for when, is_answer in self._starts if is_answer]
        if after_crash and len(answers) >= self._most:
            wait = max(wait, answers[-self._most] + self._window - now)
        self._starts.append((now + wait, after_crash))
        return wait


def restart_after_delays(
    reference: weakref.ref[Any], end: threading.Event | None, no_restart: threading.Event
) -> None:
    """Start a `Supervisor`'s member again after the `end` of its process; the body of a thread."""
    user = os.getpid()  # a greenlet, unlike a thread, survives forks
    if end is not None:
        end.wait()
    while (node := reference()) is not None and not no_restart.is_set() and os.getpid() == user:
        delay = node._plan_restart()
        del node  # or the wait would keep a forgotten node alive
        if delay is None or no_restart.wait(delay) or os.getpid() != user:
            return
        node = reference()
        if node is None or node._restart(no_restart):
            return
