"""The connection pool."""

from __future__ import annotations

import math
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Generic, overload

from dqlite_dbapi.aio.awaitables import Connecting
from dqlite_dbapi.aio.connection import AsyncConnection
from dqlite_dbapi.core.executor import LAST_CHANCE
from dqlite_dbapi.core.pool import (
    BasePool,
    baseline,
    is_final,
    is_left_to_program,
    is_quiet,
    log,
    note_late_commit,
    require_quiet,
    restore,
)
from dqlite_dbapi.core.rows import R
from dqlite_dbapi.errors import InterfaceError, details_of
from dqlite_dbapi.network import async_tasks as tasks
from dqlite_dbapi.options import Options
from dqlite_dbapi.rowfactory import RowFactory
from dqlite_dbapi.util.fastapi_dependency import DependencySignature, without_parameters
from dqlite_dbapi.util.forks import notice_fork

Hook = Callable[[AsyncConnection[Any]], Awaitable[object]]


async def _commit_after_handler() -> AsyncIterator[list[AsyncConnection[Any]]]:
    """Yield a list for the connection of a request, and commit that unless the handler raises."""
    lent: list[AsyncConnection[Any]] = []
    yield lent
    for connection in lent:
        if is_left_to_program(connection.executor.transaction):
            continue
        was_open = connection.in_transaction
        await _commit(connection)
        # Another dependency may still send a COMMIT.
        connection.executor.transaction.is_assumed |= was_open


async def _commit(connection: AsyncConnection[Any]) -> None:
    """Commit as the end of a `with` block does."""
    # Without a transaction there is nothing to commit, which saves the call.
    if not (connection.closed or is_quiet(connection)):
        await connection.__aexit__(None, None, None)


class AsyncConnectionPool(BasePool[AsyncConnection[R]], Generic[R]):
    """Lends connections, with the methods and options of psycopg_pool.

    A thread or task of the pool opens and closes connections; it exists only while there are any.
    After a fork, the child's pool is empty. With FastAPI, `Depends(pool)` lends a connection to a
    request, and commits before the response is sent.

    With asyncio, you may make a pool before an event loop runs. It belongs to the first loop that
    uses it; when that is closed, the next loop gets an empty pool.
    """

    __signature__ = DependencySignature(_commit_after_handler)

    @overload
    def __init__(
        self,
        target: str | Iterable[str] | Options | None = None,
        database: str | None = None,
        *,
        row_factory: RowFactory[R],
        **options: Any,
    ) -> None: ...
    @overload
    def __init__(
        self: AsyncConnectionPool[tuple[Any, ...]],
        target: str | Iterable[str] | Options | None = None,
        database: str | None = None,
        *,
        row_factory: None = None,
        min_size: int = 4,
        max_size: int | None = None,
        timeout: float = 30.0,
        max_waiting: int = 0,
        max_lifetime: float = 3600.0,
        max_idle: float = 600.0,
        reconnect_timeout: float = 300.0,
        check: Hook | None = None,
        configure: Hook | None = None,
        reset: Hook | None = None,
        reconnect_failed: Callable[[AsyncConnectionPool[Any]], object] | None = None,
        num_workers: int = 1,
        close_returns: bool = False,
        connection_class: type[AsyncConnection[Any]] = AsyncConnection,
        kwargs: Mapping[str, Any] | None = None,
        name: str | None = None,
        open: bool = True,
        **options: object,
    ) -> None: ...
    def __init__(
        self,
        target: str | Iterable[str] | Options | None = None,
        database: str | None = None,
        *,
        open: bool = True,  # noqa: A002 - the name is psycopg_pool's
        connection_class: type[AsyncConnection[Any]] = AsyncConnection,
        **settings: Any,
    ) -> None:
        """Make a pool. `target`, `database`, further options and `kwargs` are those of `connect`.

        `min_size`: connections that are kept open; `max_size`: maximum under load (default: the
        same). `timeout`: seconds that a request waits for a connection (to set the timeout of
        calls, put it into `kwargs`). `max_waiting`: requests that may wait, 0 for any number.

        A connection is replaced after `max_lifetime` seconds, and closed after `max_idle` seconds
        without use, if there are more than `min_size`. If connections cannot be opened, the pool
        tries again for `reconnect_timeout` seconds, and after that only for a new request; it
        calls `reconnect_failed(pool)` then. `num_workers`: connections that it opens at a time.

        `configure(connection)` is called for each new connection, `check` before each use, and
        `reset` after it. If one raises an error, the connection is replaced. `open=False`: do
        nothing until `open()` is called. `close_returns`: `close()` returns a connection of
        `getconn` to the pool. `connection_class`: a subclass for the connections.
        """
        if not (
            isinstance(connection_class, type) and issubclass(connection_class, AsyncConnection)
        ):
            raise InterfaceError(
                f"connection_class is {connection_class!r}, not a subclass of AsyncConnection"
            )
        self._connection_class = connection_class
        self._begin_anew()
        super().__init__(target, database, settings)
        self._state.closed = not open
        if open and tasks.BEGINS_AT_ONCE:
            self._start_member()
            self._wake()

    def _begin_anew(self) -> None:
        self._home = tasks.Home()
        self._lock = tasks.new_lock()
        self._signals = tasks.Signal()
        self._worker: tasks.Worker | None = None

    @staticmethod
    async def check_connection(connection: AsyncConnection[Any]) -> None:
        """Run a SELECT 1: a cheap function for the option `check`."""
        with connection.executor.reading_alone():
            await (await connection.execute("SELECT 1", consistency="leader")).fetchone()

    # -- lending

    def connection(self, timeout: float | None = None) -> AsyncLease[R]:
        """Lend a connection for a `with` block, which commits, or rolls back after an exception.

        Errors as for `getconn`.
        """
        return AsyncLease(self, timeout)

    @without_parameters
    async def __call__(
        self, *, _lent: list[AsyncConnection[R]] | None = None
    ) -> AsyncIterator[AsyncConnection[R]]:
        """Lend a connection as a generator, which FastAPI's `Depends(pool)` needs.

        It commits at its end, as `connection()` does. FastAPI also commits when the handler has
        returned, before it sends the response.
        """
        lent = [] if _lent is None else _lent
        async with AsyncLease(self, None) as connection:
            lent.append(connection)
            try:
                yield connection
                if _lent is None:
                    note_late_commit(connection.executor.transaction)
            finally:
                # With scope="function" this generator ends first, and another request may follow.
                lent.clear()

    async def getconn(self, timeout: float | None = None) -> AsyncConnection[R]:
        """Lend a connection; return it with `putconn`. Prefer `connection()`, which does both.

        Raises `PoolClosed`, and `PoolTimeout` if no connection becomes free within `timeout`
        seconds (default: the pool's), which include the time of the option `check`.
        """
        self._enter()
        started = time.monotonic()
        give_up = started + (self.timeout if timeout is None else timeout)
        while True:
            with self._lock:
                connection = self._state.take(time.monotonic())
            if connection is None:
                connection = await self._wait_for_one(started, give_up)
            connection.executor.is_returned = False
            has_check = self._hooks.check is not None
            failure = await self._failure_of_check(connection, give_up) if has_check else None
            if failure is None:
                connection._pool = weakref.ref(self) if self.close_returns else None
                return connection
            if time.monotonic() >= max(give_up, started + LAST_CHANCE):
                with self._lock:
                    raise self._state.unchecked(time.monotonic() - started, failure) from failure

    async def _wait_for_one(self, started: float, give_up: float) -> AsyncConnection[R]:
        """Wait until a connection is free, for a request from `started` to `give_up`."""
        gate = tasks.Signal()
        with self._lock:
            now = time.monotonic()
            connection = self._state.take(now)
            if connection is not None:
                return connection
            waiter = self._state.queue(started, gate.set)
            if self._state.size < self.max_size or not tasks.is_running(self._worker):
                self._wake()
        try:
            await gate.wait(give_up - now)
        except BaseException:
            # Ctrl-C, for example. A connection may have come at the same moment.
            with self._lock:
                connection = self._state.give_up(waiter, time.monotonic())
            if connection is not None:
                self._give_back(connection, keep=True)
            raise
        with self._lock:
            return self._state.settle(waiter, time.monotonic())

    async def _failure_of_check(
        self, connection: AsyncConnection[R], give_up: float = math.inf
    ) -> Exception | None:
        """Check a lent connection before `give_up`. If that fails, remove it and return why."""
        check, executor = self._hooks.check or self.check_connection, connection.executor
        now, keep, executor.is_returned = time.monotonic(), False, False
        try:
            if give_up + LAST_CHANCE >= now + executor.timeout:  # its own limit is soon enough
                await check(connection)
            else:
                with executor.until(max(give_up, now + LAST_CHANCE)):
                    await check(connection)
                await connection._run(executor.limit_transaction())
            if not is_quiet(connection):  # with begin=immediate, even a SELECT takes the lock
                await connection.rollback()
            keep = True
        except Exception as error:
            log.warning("%s: a connection failed its check: %s", self._name, details_of(error))
            return error
        finally:
            if not keep:
                self._give_back(connection, keep=False, is_check=True)
        return None

    async def putconn(self, connection: AsyncConnection[R]) -> None:
        """Return a connection to the pool. An open transaction is rolled back.

        The pool replaces it if it is closed, or if settings were changed that cannot be set back,
        such as PRAGMAs. Until it is lent again, it only reads; other statements and `acquire_lock`
        raise `InterfaceError`. So does this method if this pool did not lend the connection.
        """
        notice_fork()
        # Lent before the process was forked, or before the event loop was replaced.
        if connection in self._inherited:
            self._inherited.discard(connection)
            await connection.close()
            return
        before = self._state.lease(connection).baseline
        try:
            keep = await self._is_clean(connection) and restore(connection, before)
        except BaseException:
            self._give_back(connection, keep=False)
            raise
        self._give_back(connection, keep=keep)

    async def _takes_back(self, connection: AsyncConnection[R]) -> bool:
        """Do what `close` means with `close_returns`; False if the connection has left the pool."""
        with self._lock:
            if not self._state.is_lent(connection):
                return self._state.is_idle(connection)
        await self.putconn(connection)
        return True

    async def _is_clean(self, connection: AsyncConnection[R]) -> bool:
        if connection.closed:
            return False
        # Before the rollback, so that another thread or task cannot begin a transaction behind it.
        connection.executor.is_returned = True
        try:
            if not is_quiet(connection):
                await connection.rollback()
            if self._hooks.reset is not None:
                connection.executor.is_returned = False
                await self._hooks.reset(connection)
                require_quiet(connection, "reset")
        except Exception as error:
            log.warning(
                "%s: could not reset a returned connection: %s", self._name, details_of(error)
            )
            return False
        return True

    def _give_back(
        self, connection: AsyncConnection[R], *, keep: bool, is_check: bool = False
    ) -> None:
        now, connection.executor.is_returned = time.monotonic(), True
        with self._lock:
            stays = self._state.give_back(connection, now, keep=keep, is_check=is_check)
            if not stays:
                self._wake()
        if not stays:
            connection.terminate()

    # -- the whole pool

    async def open(self, wait: bool = False, timeout: float = 30.0) -> None:
        """Open the pool, if it is not open. A closed pool may be opened again.

        `wait`: also call `wait(timeout)`, and close the pool if that fails.
        """
        self._enter()
        if self._hold is not None:
            self._hold.is_active = True
        if tasks.BEGINS_AT_ONCE and not wait:
            self._start_member()
        with self._lock:
            self._state.open()
            self._wake()
        if wait:
            try:
                await self.wait(timeout)
            except BaseException:
                await self.close()
                raise

    async def wait(self, timeout: float = 30.0) -> None:
        """Wait until `min_size` connections are open; `PoolTimeout` after `timeout` seconds.

        An error that another attempt cannot avoid, such as a bad certificate, is raised at once.
        """
        self._enter()
        gate = tasks.Signal()
        start = time.monotonic()
        with self._lock:
            if self._state.closed or self._state.is_full:
                return self._state.require_open()
            self._state.await_full(gate.set)
            self._wake()
        await gate.wait(timeout)
        with self._lock:
            self._state.require_full(time.monotonic() - start)

    async def check(self) -> None:
        """Check all idle connections with the option `check`, or a SELECT. Replaces bad ones."""
        self._enter()
        with self._lock:
            borrowed = self._state.borrow_idle()
        try:
            while borrowed:
                connection = borrowed.pop()
                if await self._failure_of_check(connection) is None:
                    self._give_back(connection, keep=True, is_check=True)
        finally:
            for connection in borrowed:
                self._give_back(connection, keep=True, is_check=True)

    async def resize(self, min_size: int, max_size: int | None = None) -> None:
        """Change the number of connections. Surplus ones are closed when they are idle."""
        self._enter()
        with self._lock:
            self._state.resize(min_size, max_size)
            self._wake()

    async def drain(self) -> None:
        """Replace all connections: idle ones now, lent ones when they are returned."""
        self._enter()
        with self._lock:
            self._state.drain()
            self._wake()

    async def close(self, timeout: float = 5.0) -> None:
        """Close the pool, and wait up to `timeout` seconds for its thread. May be called again.

        Requests that wait get `PoolClosed`. Lent connections are closed when they are returned.
        With the option `dir`, this also stops the member if nothing else uses it.
        """
        for connection in self._shut():
            connection.terminate()
        await tasks.end(self._worker, timeout)
        if self._hold is not None:
            await tasks.call_blocking(self._hold.close)

    def _shut(self) -> list[AsyncConnection[R]]:
        """Close the pool without waiting; returns the idle connections."""
        notice_fork()
        with self._lock:
            self._signals.set()
            return self._state.close()

    async def __aenter__(self) -> AsyncConnectionPool[R]:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _abandon(self) -> None:
        tasks.drop(self._shut())

    # -- the thread

    def _notifier(self) -> Callable[[], object]:
        return self._signals.set

    def _enter(self) -> None:
        """Empty the pool if its event loop was closed, or gevent or eventlet came after it."""
        notice_fork()
        if self._home.enter():
            lock, state, signals = self._lock, self._state, self._signals
            self._start_anew()
            with lock:
                idle = state.close()
            signals.set()  # ends the earlier worker
            tasks.drop(idle)
            self._home.enter()

    def _wake(self) -> None:
        """Wake the worker, or start it if there is anything to do. The caller holds the lock."""
        if tasks.is_running(self._worker):
            self._signals.set()
        elif self._state.pause(time.monotonic()) is not None:
            self._worker = tasks.begin(_work, self._name, weakref.ref(self), self._signals)

    async def _maintain(self) -> float | None:
        """Open or close connections, if necessary.

        Returns the seconds until the next call, or None to end the thread.
        """
        with self._lock:
            now = time.monotonic()
            closing, opening = self._state.due(now, self._state.limits.num_workers)
            if not closing and not opening:
                pause = self._state.pause(now)
                if pause is None:
                    self._worker = None
                return pause
        # Without the lock, since closing and opening may take long.
        for connection in closing:
            connection.terminate()
        if opening:
            await tasks.run_together(self._open_one, self._name, opening)
        return 0

    async def _open_one(self) -> None:
        """Open a connection and add it to the pool."""
        state, start = self._state, time.monotonic()
        connection: Any = None
        try:
            connection = await Connecting(self._connection_class(self._options))
            if self._hooks.configure is not None:
                await self._hooks.configure(connection)
                require_quiet(connection, "configure")
        except BaseException as error:
            if connection is not None:
                connection.terminate()
            now = time.monotonic()
            with self._lock:
                if not isinstance(error, Exception):  # the pool or the program ends
                    state.abandoned()
                    raise
                had_given_up = state.has_given_up
                state.failed(error, now, now - start, is_final=is_final(error))
                gives_up = state.has_given_up and not had_given_up
            if not state.closed:  # else nobody wants it any more
                log.warning("%s: could not open a connection: %s", self._name, details_of(error))
                if gives_up:
                    await self._tell_failure()
            return
        now = time.monotonic()
        # The pool may have been closed or filled meanwhile.
        with self._lock:
            stays = state.opened(connection, now, now - start, baseline(connection))
        if not stays:
            connection.terminate()

    async def _tell_failure(self) -> None:
        """Call `reconnect_failed`, whose errors are only logged."""
        try:
            result = self._hooks.reconnect_failed and self._hooks.reconnect_failed(self)
            await tasks.finish(result)
        except Exception:
            log.exception("%s: the function `reconnect_failed` raised an error", self._name)

    def _start_anew(self) -> None:
        self._begin_anew()
        super()._start_anew()


class AsyncLease(Generic[R]):
    """Lends a connection for a `with` block."""

    __slots__ = ("_connection", "_pool", "_timeout")

    def __init__(self, pool: AsyncConnectionPool[R], timeout: float | None) -> None:
        self._pool = pool
        self._timeout = timeout
        self._connection: AsyncConnection[R]

    async def __aenter__(self) -> AsyncConnection[R]:
        self._connection = await self._pool.getconn(self._timeout)
        self._connection._pool = None  # the block returns it, and must not find it lent to another
        return self._connection

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                await _commit(self._connection)
        finally:
            await self._pool.putconn(self._connection)  # which rolls back


async def _work(reference: weakref.ref[AsyncConnectionPool[Any]], signals: tasks.Signal) -> None:
    """The pool's worker. It holds no reference while it waits, so that the pool can be freed."""
    while True:
        pool = reference()
        pause = None if pool is None or pool._signals is not signals else await pool._maintain()
        if pause is None:
            return
        del pool
        if pause:
            await signals.wait(pause)
