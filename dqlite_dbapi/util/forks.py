"""Detects forks, so that the child can drop its parent's sockets and locks.

Python reports the forks of `os.fork` at once. Servers such as uWSGI fork in C and report nothing,
so code that may use an inherited socket or lock calls `notice_fork` first.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from functools import cache, wraps

_handlers: list[Callable[[], None]] = []
_process = os.getpid()
#: By process, since a thread of the parent may have held the parent's lock at the fork.
_locks: dict[int, threading.RLock] = {}


def after_fork(handler: Callable[[], None]) -> None:
    """Call `handler` in each forked child, before `notice_fork` returns there."""
    _handlers.append(handler)


def notice_fork() -> None:
    """Call the handlers if this process was forked, and they have not been called in it."""
    if _process != os.getpid():
        with _locks.setdefault(os.getpid(), threading.RLock()):
            if _process != os.getpid():
                _call_handlers()


def once[T](function: Callable[[], T]) -> Callable[[], T]:
    """Like `functools.cache`, but threads that call at the same time wait for the first one."""
    cached = cache(function)
    locks: dict[int, threading.RLock] = {}  # by process, as `_locks`

    @wraps(function)
    def call() -> T:
        if cached.cache_info().currsize:
            return cached()
        with locks.setdefault(os.getpid(), threading.RLock()):
            return cached()

    return call


def _call_handlers() -> None:
    global _process  # noqa: PLW0603
    for handler in _handlers:
        handler()
    _process = os.getpid()  # only now, so that other threads wait for the handlers


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_call_handlers)
