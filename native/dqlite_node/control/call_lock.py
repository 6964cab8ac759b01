"""The lock under which the calls of a `Node` or an `App` run, one at a time."""

from __future__ import annotations

import threading
from collections.abc import Callable


class CallLock:
    """A lock for calls that a signal handler may interrupt with `stop` or `close`.

    The interrupted call cannot go on before the handler returns. So the handler's call must not
    wait for it: `postpone` lets it run when the interrupted call ends.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._depth = 0
        self._next: Callable[[], None] | None = None

    def postpone(self, call: Callable[[], None]) -> bool:
        """Return False, or, if this thread holds the lock, True: `call` then runs at its release.

        Waits for another thread that holds it.
        """
        with self._lock:
            if self._depth:
                self._next = call
            return self._depth > 0

    def __enter__(self) -> None:
        self._lock.acquire()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        call = None
        if not self._depth:
            call, self._next = self._next, None
        self._lock.release()
        if call is not None:
            call()
