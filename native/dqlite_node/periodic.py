"""Runs a background job of a member repeatedly, in its own thread."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

from dqlite_dbapi.errors import Error
from dqlite_dbapi.util.escaping import get_logger

LOG_INTERVAL = 10.0  #: seconds, at least, between two messages of a task that keeps failing

_log = get_logger("dqlite_node")


def reason_of(error: Exception) -> str:
    """Return the text of an error; that of an unexpected one has its class, too."""
    if isinstance(error, Error):
        return error.message
    return str(error) if isinstance(error, OSError) and str(error) else repr(error)


class PeriodicTask:
    """Calls `step` until the task is stopped. An error never ends it.

    The first failure after a success is logged. While the failures go on, only a new reason is
    logged, at most once in `LOG_INTERVAL`.
    """

    def __init__(
        self,
        name: str,
        step: Callable[[], float],
        on_error: Callable[[Exception], float],
        *,
        log_prefix: str,
        log_level: int = logging.DEBUG,
        stopping: threading.Event | None = None,
    ) -> None:
        """`step`, or `on_error` if it has failed, returns the seconds until the next step.

        `name`: of the thread. `log_prefix`: precedes the reason in the log. `stopping`:
        no step begins once it is set; several tasks can share it.
        """
        self._step = step
        self._on_error = on_error
        self._log_prefix = log_prefix
        self._log_level = log_level

        self._stopping = stopping or threading.Event()
        self._wake_up = threading.Event()
        self._is_finishing = False
        self._delay = 0.0
        self._logged: tuple[str, float] | None = None  # reason and time, since the last success
        self._thread = threading.Thread(target=self._run, name=f"dqlite_node {name}", daemon=True)

    def start(self, delay: float = 0.0) -> None:
        """Begin, with the first step after `delay` seconds."""
        self._delay = delay
        self._thread.start()

    def wake(self) -> None:
        """Cut the pause short; during a step, the one that follows it."""
        self._wake_up.set()

    def stop(self) -> None:
        """Begin no further step."""
        self._stopping.set()
        self.wake()

    def finish(self) -> None:
        """End after one more step, which begins after this call."""
        self._is_finishing = True
        self.wake()

    def join(self, timeout: float) -> bool:
        """Wait until the task has ended, for at most `timeout` seconds; return whether it has."""
        if self._thread.is_alive():
            self._thread.join(timeout)
        return not self._thread.is_alive()

    def _run(self) -> None:
        pause = self._delay
        is_last = False
        while not is_last:
            self._wake_up.wait(min(pause, threading.TIMEOUT_MAX))
            self._wake_up.clear()  # before the flags are read, or a wake-up could get lost
            if self._stopping.is_set():
                return

            is_last = self._is_finishing
            try:
                pause = self._step()
                self._logged = None
            except Exception as error:  # such as a lack of threads or descriptors, which passes
                self._report(reason_of(error))
                pause = self._on_error(error)

    def _report(self, reason: str) -> None:
        now = time.monotonic()
        last = self._logged
        is_new = last is None or (reason != last[0] and now >= last[1] + LOG_INTERVAL)
        if is_new and not self._stopping.is_set():  # stopping may be what has failed the step
            self._logged = reason, now
            _log.log(self._log_level, "%s: %s", self._log_prefix, reason)
