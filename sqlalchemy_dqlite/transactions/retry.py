"""`run_transaction`: runs a function in a transaction that is applied exactly once.

The function runs again after errors that certainly left nothing behind, such as a lost leader.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypedDict, Unpack, overload

from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import ArgumentError, DBAPIError
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from dqlite_dbapi import Error as DriverError
from dqlite_dbapi.core.control import DEFAULT_BEGIN, begin_mode
from dqlite_dbapi.protocol.backoff import Retries, draw

from ..common.internals import greenlet_spawn
from .retry_attempt import Attempt

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        AsyncSession,
        async_scoped_session,
        async_sessionmaker,
    )

    from ..common.typing_aliases import AsyncBind, Bind

OnRetry = Callable[[DBAPIError, int], object]


class RetryOptions(TypedDict, total=False):
    """The keywords of `run_transaction`, which describes them."""

    retries: int | None
    deadline: float
    exactly_once: bool
    begin: str
    on_retry: OnRetry | None
    keep_tokens: float


@dataclass
class RetryState:
    """One call of `run_transaction`: its options, the failures so far and the time that is left."""

    retries: int | None = None
    deadline: float = 60.0
    exactly_once: bool = True
    begin: str = DEFAULT_BEGIN
    on_retry: OnRetry | None = None
    keep_tokens: float | None = None
    _backoff: Retries = field(init=False)

    def __post_init__(self) -> None:
        if self.retries is not None and self.retries < 0:
            raise ArgumentError(f"retries is {self.retries}; it must be 0 or more")
        if self.deadline <= 0:
            raise ArgumentError(f"deadline is {self.deadline:g} s; it must be above 0")
        if self.keep_tokens is not None and not self.deadline < self.keep_tokens / 2:
            raise ArgumentError(
                f"keep_tokens is {self.keep_tokens:g} s; it must be more than twice the deadline,"
                f" which is {self.deadline:g} s"
            )

        end = time.monotonic() + self.deadline
        self._backoff = Retries(end, time.monotonic, draw, self.retries)

    def attempt(self) -> Attempt:
        """Start the next attempt."""
        return Attempt(self._execution_options, self._backoff.deadline, self._backoff.is_last)

    def _execution_options(self, default_begin: str | None) -> dict[str, Any]:
        mode = begin_mode(self.begin, default_begin)
        if mode == "concurrent" and self._backoff.needs_lock:
            mode = "immediate"
        # An engine with AUTOCOMMIT would otherwise commit each statement by itself.
        options: dict[str, Any] = {"isolation_level": "SERIALIZABLE", "dqlite_begin": mode}
        if self.exactly_once:
            options["dqlite_exactly_once"] = max(self._backoff.deadline - time.monotonic(), 0.001)
            if self.keep_tokens is not None:
                options["dqlite_keep_tokens"] = self.keep_tokens
        return options

    def pause(self, attempt: Attempt, error: DBAPIError) -> float | None:
        """Return the seconds until the next attempt, or None if the caller has to get `error`."""
        if not (attempt.may_repeat and isinstance(error.orig, DriverError)):
            attempt.explain(error)
            return None
        seconds = self._backoff.pause(error.orig)
        if seconds is not None and self.on_retry is not None:
            self.on_retry(error, self._backoff.failures)
        return seconds


@overload
def run_transaction[T](
    target: Engine | Connection,
    function: Callable[[Connection], T],
    **options: Unpack[RetryOptions],
) -> T: ...
@overload
def run_transaction[S: Session, T](
    target: sessionmaker[S] | scoped_session[S],
    function: Callable[[S], T],
    **options: Unpack[RetryOptions],
) -> T: ...
@overload
def run_transaction[T](
    target: AsyncEngine | AsyncConnection,
    function: Callable[[AsyncConnection], Awaitable[T]],
    **options: Unpack[RetryOptions],
) -> Awaitable[T]: ...
@overload
def run_transaction[A: "AsyncSession", T](
    target: async_sessionmaker[A] | async_scoped_session[A],
    function: Callable[[A], Awaitable[T]],
    **options: Unpack[RetryOptions],
) -> Awaitable[T]: ...
def run_transaction(
    target: object, function: Callable[[Any], Any], **options: Unpack[RetryOptions]
) -> Any:
    """Run `function` in a transaction, commit it and return the function's result.

    The function runs again after a database error that `is_retryable`. Any other error rolls the
    transaction back and is raised. If the answer to COMMIT is lost, this call finds out whether the
    transaction was applied, as `dqlite_dbapi.run_transaction` does.

    A session may have several binds. Those of one database share a connection. Several databases
    commit one after the other, and the function never runs again after one of them has committed.
    If a later commit fails, the error says so, and its `orig` never has `is_retryable`.

    On another database than dqlite the function runs once, in a plain transaction. It also runs
    once if the sessionmaker is bound to a connection with an open transaction, which then decides
    whether the work is applied, or to an AUTOCOMMIT connection, which commits each statement.

    Args:
        target: An engine, a connection without an open transaction, or a sessionmaker. With their
            asyncio classes, pass an `async def` and await the call.
        function: Gets a connection, or a new session for each attempt. It must not commit.

    Keyword Args:
        retries (int | None): How often the function may run again. By default there is no limit.
        deadline (float): Seconds after which the call gives up, 60 by default.
        exactly_once (bool): False writes no token for finding the outcome of a lost COMMIT.
        begin (str): The mode of each BEGIN: `immediate`, or `concurrent` if the URL or the option
            `dqlite_begin` says so. After two conflicts, an attempt keeps the write lock.
        on_retry (Callable | None): Called as `on_retry(error, failures)` before each wait.
        keep_tokens (float): Seconds to keep the token (3600), more than twice `deadline`.

    Returns:
        The result of the function's last run.

    Raises:
        ArgumentError: `target`, `retries`, `deadline` or `keep_tokens` is invalid.
        InvalidRequestError: `target` is a connection with a transaction or with AUTOCOMMIT.
        DBAPIError: The last attempt has failed. If its outcome is still unknown at the deadline,
            `orig` is a `CommitUnknown` with the transaction's `token`.
    """
    if isinstance(target, scoped_session):
        target = target.session_factory
    if isinstance(target, Engine | Connection | sessionmaker):
        return _run(target, function, RetryState(**options))

    # Imported here, so that `import sqlalchemy_dqlite` does not load SQLAlchemy's asyncio support.
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        async_scoped_session,
        async_sessionmaker,
    )

    if isinstance(target, async_scoped_session):
        target = target.session_factory
    if isinstance(target, AsyncEngine | AsyncConnection | async_sessionmaker):
        return _run_async(target, function, RetryState(**options))
    raise ArgumentError(f"{target!r} is neither an engine nor a connection or a sessionmaker")


def _run[T](target: Bind | sessionmaker[Any], function: Callable[[Any], T], state: RetryState) -> T:
    run: Callable[..., T] = _with_session if isinstance(target, sessionmaker) else _with_connection
    while True:
        attempt = state.attempt()
        try:
            try:
                return run(target, function, attempt)
            finally:
                attempt.end()
        except DBAPIError as error:
            pause = state.pause(attempt, error)
            if pause is None:
                raise
        time.sleep(pause)


def _with_connection[T](
    bind: Engine | Connection, function: Callable[[Any], T], attempt: Attempt
) -> T:
    connection = attempt.connect(bind)
    with connection.begin():
        return function(connection)


def _with_session[S: Session, T](
    maker: sessionmaker[S], function: Callable[[S], T], attempt: Attempt
) -> T:
    with maker() as session:
        attempt.watch(session)
        with session.begin():
            _connect_default_bind(session)
            result = function(session)
            _require_intact(session)
            return result


def _connect_default_bind(session: Session) -> None:
    """Wait for other writers before the function runs; other binds connect when they are used."""
    try:
        bind = session.get_bind()
    except Exception:  # it has none; each class of routing sessions says that in its own way
        return
    session.connection(bind_arguments={"bind": bind})


def _require_intact(session: Session) -> None:
    """Raise `PendingRollbackError` if the function has caught the error of a flush.

    That has rolled the transaction back, and `with session.begin()` would end without an error.
    """
    transaction = session.get_transaction()
    if transaction is not None and not transaction.is_active:
        transaction.commit()


# -- the same for asyncio


async def _run_async[T](
    target: AsyncBind | async_sessionmaker[Any],
    function: Callable[[Any], Awaitable[T]],
    state: RetryState,
) -> T:
    from asyncio import sleep

    run: Callable[..., Awaitable[T]] = (
        _with_async_connection if hasattr(target, "sync_engine") else _with_async_session
    )
    while True:
        attempt = state.attempt()
        try:
            try:
                return await run(target, function, attempt)
            finally:
                await greenlet_spawn(attempt.end)
        except DBAPIError as error:
            pause = state.pause(attempt, error)
            if pause is None:
                raise
        await sleep(pause)


async def _with_async_connection[T](
    bind: AsyncEngine | AsyncConnection,
    function: Callable[[AsyncConnection], Awaitable[T]],
    attempt: Attempt,
) -> T:
    from sqlalchemy.ext.asyncio import AsyncConnection

    if isinstance(bind, AsyncConnection):
        connection = bind
        await connection.run_sync(attempt.connect)
    else:
        connection = AsyncConnection(bind, await greenlet_spawn(attempt.connect, bind.sync_engine))
    async with connection.begin():
        return await function(connection)


async def _with_async_session[T](
    maker: async_sessionmaker[Any],
    function: Callable[[AsyncSession], Awaitable[T]],
    attempt: Attempt,
) -> T:
    async with maker() as session:
        attempt.watch(session.sync_session)
        async with session.begin():
            await session.run_sync(_connect_default_bind)
            result = await function(session)
            await session.run_sync(_require_intact)
            return result
