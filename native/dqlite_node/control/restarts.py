"""Restarts a member whose process has ended unexpectedly, with exponential backoff."""

from __future__ import annotations

import os
import threading
import weakref
from typing import Any

FIRST_DELAY = 0.1  #: seconds
GROWTH = 4  #: the factor from one delay to the next
MAX_DELAY = 5.0  #: seconds


class RestartPolicy:
    """Computes the delay before each restart: 0.1 s at first, growing to 5 s.

    There are at most `limit` restarts after crashes within `window` seconds; the next one waits
    until that holds again. Restarts for other reasons, such as a missing disk, are not limited.
    """

    def __init__(self, limit: int, window: float = 60.0) -> None:
        self._limit = limit
        self._window = window
        self._starts: list[tuple[float, bool]] = []  # when, and whether it follows a crash

    def delay(self, now: float, *, after_crash: bool) -> float | None:
        """Return the seconds to wait before the next start, or None if there must be none."""
        if after_crash and not self._limit:
            return None

        self._starts = [start for start in self._starts if now - start[0] < self._window]
        wait = min(FIRST_DELAY * GROWTH ** len(self._starts), MAX_DELAY)
        crashes = [when for when, is_crash in self._starts if is_crash]
        if after_crash and len(crashes) >= self._limit:
            wait = max(wait, crashes[-self._limit] + self._window - now)

        self._starts.append((now + wait, after_crash))
        return wait


def restart_after_delays(
    reference: weakref.ref[Any], end: threading.Event | None, no_restart: threading.Event
) -> None:
    """Start a `Supervisor`'s member again after the `end` of its process; the body of a thread."""
    pid = os.getpid()  # a greenlet, unlike a thread, survives forks
    if end is not None:
        end.wait()
    while (node := reference()) is not None and not no_restart.is_set() and os.getpid() == pid:
        delay = node._plan_restart()
        del node  # or the wait would keep a forgotten node alive
        if delay is None or no_restart.wait(delay) or os.getpid() != pid:
            return
        node = reference()
        if node is None or node._restart(no_restart):
            return
