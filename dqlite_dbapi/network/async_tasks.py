"""Concurrency primitives for asyncio; `sync_tasks` has the same names for threads."""

from __future__ import annotations

import asyncio
import inspect
import weakref
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from typing import Any

from dqlite_dbapi.errors import InterfaceError

#: An object can be made before an event loop runs, so its worker begins with its first use.
STARTS_EAGERLY = False
Worker = asyncio.Task[None]
#: Tasks switch only at an `await`, so they need no lock.
new_lock = nullcontext


class Signal:
    """An auto-reset event: `set` ends the current or next `wait`. Any thread may set it."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        """End the current `wait`, or else the next one."""
        self._is_set = True
        waiter = self._waiter
        if waiter is not None and asyncio._get_running_loop() is waiter.get_loop():
            set_done(waiter)
        elif waiter is not None:
            with suppress(RuntimeError):  # the loop has closed
                waiter.get_loop().call_soon_threadsafe(set_done, waiter)

    async def wait(self, seconds: float) -> None:
        """Wait for at most `seconds`."""
        loop = asyncio.get_running_loop()
        self._waiter = loop.create_future()
        if not self._is_set:
            # `asyncio.wait` would cost a second future, and another round of the event loop.
            timer = loop.call_later(max(seconds, 0), set_done, self._waiter)
            try:
                await self._waiter
            finally:
                timer.cancel()
        # One statement, since another thread may call `set` meanwhile.
        self._is_set, self._waiter = False, None


def set_done(waiter: asyncio.Future[None]) -> None:
    """Complete a future, unless it is done already."""
    if not waiter.done():
        waiter.set_result(None)


class Affinity:
    """The event loop to which an object belongs."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def enter(self) -> bool:
        """Bind to the running loop; return True if it replaces another one.

        Raises `InterfaceError` if that one is not closed yet.
        """
        before = self._loop
        loop = asyncio.get_running_loop()
        if before is not None and before is not loop and not before.is_closed():
            raise InterfaceError("the pool is in use by another event loop")
        self._loop = loop
        return before not in (None, loop)


def begin(function: Callable[..., Coroutine[Any, Any, None]], name: str, *arguments: Any) -> Worker:
    """Run a function in the background."""
    return asyncio.get_running_loop().create_task(function(*arguments), name=name)


async def run_concurrently(
    function: Callable[[], Coroutine[Any, Any, None]], name: str, count: int
) -> None:
    """Call a function `count` times concurrently, and wait for all calls."""
    others = [begin(function, name) for _ in range(count - 1)]
    try:
        await function()
        for other in others:
            await other
    except BaseException:
        for other in others:
            other.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        raise


async def finish(result: object) -> None:
    """Await the result of a callback, if that was a coroutine function."""
    if inspect.isawaitable(result):
        await result


async def call_blocking(function: Callable[[], None]) -> None:
    """Call a function in a thread, so that the event loop goes on meanwhile."""
    try:
        done = asyncio.get_running_loop().run_in_executor(None, function)
    except RuntimeError:  # the program is ending, and Python starts no more threads
        function()
    else:
        await done


def is_running(worker: Worker | None) -> bool:
    """Whether there is a worker that has not ended."""
    return worker is not None and not worker.done()


async def end(worker: Worker | None, timeout: float) -> None:
    """End a worker, and wait for that for at most `timeout` seconds."""
    if worker is not None and worker is not asyncio.current_task():
        worker.cancel()
        await asyncio.wait({worker}, timeout=timeout)


def close_on_gc(owner: Any, unless: Callable[[], bool] = lambda: False) -> None:
    """Close the socket when `owner` is garbage collected; the event loop would keep it open.

    The member would then keep an open transaction, and nobody else could write.
    """
    weakref.finalize(owner, _close, owner._io, unless).atexit = False


def _close(io: Any, unless: Callable[[], bool]) -> None:
    loop = io.loop
    if loop is not None and not unless():
        try:
            loop.call_soon_threadsafe(io.close)
        except RuntimeError:  # the loop has closed, but an earlier one may still have the socket
            io.close()


def drop(connections: list[Any]) -> None:
    """Forget connections outside of their event loop, which closes them."""
