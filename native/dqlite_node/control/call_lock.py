"""The lock under which the calls of a `Node` or an `App` run, one at a time."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable


class _Hold:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.depth = 0
        self.next: Callable[[], None] | None = None


class CallLock:
    """A lock for calls that a signal handler may interrupt with `stop` or `close`.

    The interrupted call cannot go on before the handler returns. So the handler's call must not
    wait for it: `postpone` lets it run when the interrupted call ends.
    """

    def __init__(self) -> None:
        self._holds: dict[int, _Hold] = {}

    @property
    def _hold(self) -> _Hold:
        """A forked process has its own: another thread of its parent may have held the lock."""
        return self._holds.get(os.getpid()) or self._holds.setdefault(os.getpid(), _Hold())

    def postpone(self, call: Callable[[], None]) -> bool:
        """Return False, or, if this thread holds the lock, True: `call` then runs at its release.

        Waits for another thread that holds it.
        """
        hold = self._hold
        with hold.lock:
            if hold.depth:
                hold.next = call
            return hold.depth > 0

    def __enter__(self) -> None:
        hold = self._hold
        hold.lock.acquire()
        hold.depth += 1

    def __exit__(self, *_: object) -> None:
        hold = self._hold
        hold.depth -= 1
        call = None
        if not hold.depth:
            call, hold.next = hold.next, None
        hold.lock.release()
        if call is not None:
            call()
