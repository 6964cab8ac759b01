"""Concurrency primitives for threads; `async_tasks` has the same names for asyncio."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from dqlite_dbapi.network.sockets import AutoResetEvent

STARTS_EAGERLY = True
Worker = threading.Thread
Signal = AutoResetEvent


def new_lock() -> threading.RLock:
    """Return a reentrant lock, since a signal handler or a destructor may acquire it again."""
    return threading.RLock()


class Affinity:
    """The kind of threads that a pool was made for: gevent and eventlet replace them."""

    def __init__(self) -> None:
        self._lock_class = threading.Lock

    def enter(self) -> bool:
        """Return whether Python was patched meanwhile: older locks would block all greenlets."""
        return threading.Lock is not self._lock_class


def scheduler() -> int | None:
    """Return None for real threads; for greenlets, the real thread in which they take turns."""
    return None if threading.Lock.__module__ == "_thread" else threading.get_native_id()


def begin(function: Callable[..., None], name: str, *arguments: Any) -> Worker:
    """Run a function in the background."""
    worker = threading.Thread(target=function, args=arguments, name=name, daemon=True)
    worker.start()
    return worker


def run_concurrently(function: Callable[[], None], name: str, count: int) -> None:
    """Call a function `count` times concurrently, and wait for all calls."""
    others = [begin(function, name) for _ in range(count - 1)]
    function()
    for other in others:
        other.join()


def finish(result: object) -> None:
    """Do nothing: a callback has ended when it returns."""


def call_blocking(function: Callable[[], None]) -> None:
    """Call a function."""
    function()


def is_running(worker: Worker | None) -> bool:
    """Whether there is a worker that has not ended."""
    return worker is not None and worker.is_alive()


def end(worker: Worker | None, timeout: float) -> None:
    """Wait for at most `timeout` seconds until a worker has ended by itself."""
    if worker is not None and worker is not threading.current_thread():
        worker.join(timeout)


def close_on_gc(owner: Any) -> None:
    """Do nothing: a socket closes itself when it is garbage collected."""


def drop(connections: list[Any]) -> None:
    """Close connections."""
    for connection in connections:
        connection.close()
