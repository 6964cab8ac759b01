"""Named locks on SQLAlchemy's engines and connections, blocking and asyncio.

A lock belongs to one connection of the driver. SQLAlchemy replaces that after a disconnect, and
reuses it once it is back in the pool. This module detects both cases.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncContextDecorator,
    AsyncExitStack,
    ContextDecorator,
    ExitStack,
    suppress,
)
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeIs, cast, overload
from weakref import WeakKeyDictionary, finalize, ref

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.orm import Session

from dqlite_dbapi import ProgrammingError
from dqlite_dbapi.errors import lock_lost, lock_timeout

from ..common import internals
from ..common.driver_calls import call_driver, is_async_bind, wrap_error

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine
    from sqlalchemy.pool import PoolProxiedConnection

    from ..common.typing_aliases import AsyncBind, Bind, Driver
else:  # for `typing.get_type_hints` of the public functions
    AsyncBind = AsyncConnection = Bind = Any


@dataclass
class _HeldLocks:
    """The locks that were acquired through one `Connection`, and the driver's connection."""

    driver: Driver
    engine: Engine
    session: ref[Session] | None  #: that has opened the `Connection`, and will replace it
    finalizer: finalize[..., Any]  #: runs if Python frees the `Connection`
    counts: Counter[str] = field(default_factory=Counter)

    def guard(self, connection: Connection) -> None:
        """Let the statements of `connection` fail while the locks are lost and not released."""
        if connection not in _held:
            event.listen(connection, "before_cursor_execute", _require_locks)
        _held[connection] = self

    def guard_next(self, _session: Session, _transaction: object, connection: Connection) -> None:
        """Guard the connection that a session takes after a commit: a listener of `after_begin`."""
        if self.counts and connection.engine is self.engine:
            self.guard(connection)


_held: WeakKeyDictionary[Connection, _HeldLocks] = WeakKeyDictionary()


@overload
def lock(
    bind: Engine | Connection, name: str, *, timeout: float | None = None
) -> AbstractContextManager[Connection]: ...
@overload
def lock(
    bind: AsyncEngine | AsyncConnection, name: str, *, timeout: float | None = None
) -> AbstractAsyncContextManager[AsyncConnection]: ...
def lock(
    bind: Bind | AsyncBind, name: str, *, timeout: float | None = None
) -> AbstractContextManager[Any] | AbstractAsyncContextManager[Any]:
    """Hold a named lock during a `with` or `async with` block.

    Do the work on the lock's connection, for example with `Session(connection)`, and commit it: the
    block commits nothing.

    Args:
        bind: A connection, or an engine to take one from.
        name: The lock's name, 1 to 255 bytes of UTF-8.
        timeout: Seconds to wait for the lock. None means no limit.

    Returns:
        A context manager that gives the block the lock's connection.

    Raises:
        ArgumentError: `bind` is not an engine or a connection for dqlite.
        DBAPIError: Its `orig` is `LockTimeout` if `timeout` has passed, or `Deadlock` if the wait
            could never end. If the lock is lost, each statement of the connection and the end of
            the block raise it with `LockLost`.
        InvalidRequestError: `bind` is an engine, and the block ends with uncommitted writes.
    """
    block = _AsyncBlock if _is_async(bind, engines=True) else _Block
    return block(bind, name, timeout, is_required=True)


@overload
def try_lock(
    bind: Engine | Connection, name: str, *, timeout: float = 0
) -> AbstractContextManager[Connection | None]: ...
@overload
def try_lock(
    bind: AsyncEngine | AsyncConnection, name: str, *, timeout: float = 0
) -> AbstractAsyncContextManager[AsyncConnection | None]: ...
def try_lock(
    bind: Bind | AsyncBind, name: str, *, timeout: float = 0
) -> AbstractContextManager[Any] | AbstractAsyncContextManager[Any]:
    """Hold a named lock during a block as `lock` does, but only if it is free.

    Args:
        bind: A connection, or an engine to take one from.
        name: The lock's name, 1 to 255 bytes of UTF-8.
        timeout: Seconds to wait for the lock.

    Returns:
        A context manager that gives the block the lock's connection, or None without the lock.

    Raises:
        ArgumentError: `bind` is not an engine or a connection for dqlite.
        DBAPIError: Its `orig` is the driver's error, such as `LockLost`.
        InvalidRequestError: `bind` is an engine, and the block ends with uncommitted writes.
    """
    block = _AsyncBlock if _is_async(bind, engines=True) else _Block
    return block(bind, name, timeout, is_required=False)


@overload
def acquire_lock(
    connection: Connection, name: str, *, blocking: bool = True, timeout: float | None = None
) -> bool: ...
@overload
def acquire_lock(
    connection: AsyncConnection, name: str, *, blocking: bool = True, timeout: float | None = None
) -> Awaitable[bool]: ...
def acquire_lock(
    connection: Connection | AsyncConnection,
    name: str,
    *,
    blocking: bool = True,
    timeout: float | None = None,
) -> bool | Awaitable[bool]:
    """Acquire a named lock, as the driver's method does.

    The lock lasts until `release_lock`, or until the connection is closed. A `Session` closes its
    own connection at each commit.

    Args:
        connection: The connection that will hold the lock. With asyncio, await the call.
        name: The lock's name, 1 to 255 bytes of UTF-8.
        blocking: Whether to wait while another connection holds the lock.
        timeout: Seconds to wait. None means no limit.

    Returns:
        True, or False if another connection still holds the lock when the wait ends.

    Raises:
        ArgumentError: `connection` is not a connection to dqlite.
        DBAPIError: Its `orig` is the driver's error, such as `Deadlock` or `LockLost`.
    """
    if _is_async(connection, engines=False):
        return connection.run_sync(acquire_lock, name, blocking=blocking, timeout=timeout)

    _require_locks(connection)
    driver = cast("Driver", connection.connection.dbapi_connection)
    if not call_driver(driver.acquire_lock, name, blocking=blocking, timeout=timeout):
        return False

    held = _held.get(connection)
    if held is None or not held.counts:
        finalizer = finalize(connection, _detach_if_locked, connection.connection, driver)
        finalizer.atexit = False
        held = _HeldLocks(driver, connection.engine, _session_of(connection), finalizer)
        held.guard(connection)
        if held.session is not None:
            event.listen(held.session(), "after_begin", held.guard_next)
    held.counts[name] += 1
    return True


@overload
def release_lock(connection: Connection, name: str) -> None: ...
@overload
def release_lock(connection: AsyncConnection, name: str) -> Awaitable[None]: ...
def release_lock(connection: Connection | AsyncConnection, name: str) -> Awaitable[None] | None:
    """Release a lock of `acquire_lock`.

    Args:
        connection: The connection that holds the lock.
        name: The lock's name.

    Returns:
        None, or for an `AsyncConnection` an awaitable that releases the lock.

    Raises:
        ArgumentError: `connection` is not a connection to dqlite.
        DBAPIError: Its `orig` is `ProgrammingError` if the connection does not hold the lock, or
            `LockLost` if the lock was lost. A lost lock then counts as released.
    """
    if _is_async(connection, engines=False):
        return connection.run_sync(release_lock, name)

    held = _held.get(connection)
    if held is None or name not in held.counts:
        raise wrap_error(ProgrammingError(f"this connection does not hold the lock {name!r}"))

    held.counts -= Counter([name])
    if not held.counts:
        held.finalizer.detach()
        session = None if held.session is None else held.session()
        if session is not None:
            event.remove(session, "after_begin", held.guard_next)

    if held.driver.closed:
        raise _lock_lost_error([name])
    return call_driver(held.driver.release_lock, name)


def _detach_if_locked(pooled: PoolProxiedConnection, driver: Driver) -> None:
    """Detach a leaked connection, so that the pool does not close it and release its locks."""
    if driver.control.must_keep_locks:
        pooled.detach()


def _end_block(
    connection: Connection, name: str, is_owned: bool, kind: type[BaseException] | None, *_: object
) -> None:
    """Release the lock of a block. `is_owned`: the block opened the connection, and closes it."""
    if kind is not None:
        with suppress(DBAPIError):  # the first error is the one to show
            release_lock(connection, name)
        return

    release_lock(connection, name)
    if is_owned and _held[connection].driver.has_written:
        raise InvalidRequestError(
            f"the block of the lock {name!r} has ended with uncommitted writes, which are rolled"
            " back. Call commit() or rollback() on the lock's connection. If that connection has"
            " run a statement before a Session uses it, the session's commit() is not enough"
        )


@dataclass(eq=False)
class _BaseBlock:
    """A lock's context manager. A generator would release the lock when garbage collected."""

    bind: Any  # `Bind` or `AsyncBind`, by the subclass
    name: str
    timeout: float | None
    is_required: bool

    def _recreate_cm(self) -> Self:
        """Give each call of a decorated function its own block; `contextlib` calls this."""
        return replace(self)

    def _raise_if_required(self) -> None:
        if self.is_required:
            raise wrap_error(lock_timeout(self.name, self.timeout))


class _Block(_BaseBlock, ContextDecorator):
    def __enter__(self) -> Connection | None:
        self._exit_stack = ExitStack()
        is_owned = isinstance(self.bind, Engine)
        with ExitStack() as stack:
            connection: Connection = self.bind
            if is_owned:
                connection = stack.enter_context(self.bind.connect())
            if acquire_lock(connection, self.name, timeout=self.timeout):
                stack.push(partial(_end_block, connection, self.name, is_owned))
                self._exit_stack = stack.pop_all()
                return connection
        self._raise_if_required()
        return None

    def __exit__(self, *error: Any) -> None:
        self._exit_stack.__exit__(*error)


class _AsyncBlock(_BaseBlock, AsyncContextDecorator):
    async def __aenter__(self) -> AsyncConnection | None:
        self._exit_stack = AsyncExitStack()
        is_owned = hasattr(self.bind, "connect")
        async with AsyncExitStack() as stack:
            connection: AsyncConnection = self.bind
            if is_owned:
                connection = await stack.enter_async_context(self.bind.connect())
            if await acquire_lock(connection, self.name, timeout=self.timeout):
                run: Callable[..., Any] = connection.run_sync
                stack.push_async_exit(partial(run, _end_block, self.name, is_owned))
                self._exit_stack = stack.pop_all()
                return connection
        self._raise_if_required()
        return None

    async def __aexit__(self, *error: Any) -> None:
        await self._exit_stack.__aexit__(*error)


def _is_async(bind: object, *, engines: bool) -> TypeIs[AsyncBind]:
    hint = "write `with lock(engine, name) as connection`, and for the ORM `Session(connection)`"
    return is_async_bind(bind, "a lock", hint, engines=engines)


def _session_of(connection: Connection) -> ref[Session] | None:
    """Find the session that closes `connection` when it commits; SQLAlchemy has no call for it."""
    for session in internals.sessions():
        transaction = session.get_transaction()
        if transaction is not None:
            entry = internals.connections_of(transaction).get(connection, (False,))
            is_closed_by_session = entry[-1]
            if is_closed_by_session:
                return ref(session)
    return None


def _require_locks(connection: Connection, *_: object) -> None:
    """Raise an error if SQLAlchemy has closed the driver's connection that had the locks."""
    held = _held.get(connection)
    if held is not None and held.counts and held.driver.closed:
        raise _lock_lost_error(list(held.counts))


def _lock_lost_error(names: list[str]) -> Exception:
    return wrap_error(lock_lost(names, "it was invalidated, or returned to the pool"))
