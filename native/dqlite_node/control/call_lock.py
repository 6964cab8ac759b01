"""The lock that serialises the calls of a `Node` or an `App`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable


class _LockState:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.depth = 0
        self.postponed: Callable[[], None] | None = None


class CallLock:
    """A lock for calls that a signal handler may interrupt with `stop` or `close`.

    The interrupted call cannot go on before the handler returns. So the handler's call must not
    wait for it: `postpone` lets it run when the interrupted call ends.
    """

    def __init__(self) -> None:
        self._states: dict[int, _LockState] = {}

    @property
    def _state(self) -> _LockState:
        """A forked process has its own: another thread of its parent may have held the lock."""
        return self._states.get(os.getpid()) or self._states.setdefault(os.getpid(), _LockState())

    def postpone(self, call: Callable[[], None]) -> bool:
        """If this thread holds the lock, schedule `call` for its release and return True.

        Otherwise returns False, after waiting for any other thread that holds the lock.
        """
        state = self._state
        with state.lock:
            if state.depth:
                state.postponed = call
            return state.depth > 0

    def __enter__(self) -> None:
        state = self._state
        state.lock.acquire()
        state.depth += 1

    def __exit__(self, *_: object) -> None:
        state = self._state
        state.depth -= 1
        call = None
        if not state.depth:
            call, state.postponed = state.postponed, None

        state.lock.release()
        if call is not None:
            call()
