"""Calls methods of the driver's connections for which SQLAlchemy has no counterpart."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, TypeIs, cast

from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import ArgumentError, DBAPIError

from dqlite_dbapi import Error as DriverError
from dqlite_dbapi.core.control import Steps, run_steps

from . import internals

if TYPE_CHECKING:
    from .typing_aliases import AsyncBind, Driver, DriverArg, RawDriver


def is_async_bind(bind: object, feature: str, hint: str, *, engines: bool) -> TypeIs[AsyncBind]:
    """Return whether `bind` is for asyncio.

    Raises `ArgumentError` unless it is a connection for dqlite or, with `engines`, an engine.
    """
    is_async = not isinstance(bind, Engine | Connection)
    classes: tuple[type, type] = (Connection, Engine)
    if is_async:
        # Imported here, so that `import sqlalchemy_dqlite` does not load the support for asyncio.
        with suppress(ImportError):  # it needs greenlet
            from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

            classes = (AsyncConnection, AsyncEngine)

    if not isinstance(bind, classes if engines else classes[0]):
        expected = "a connection or an engine" if engines else "a connection"
        raise ArgumentError(f"{feature} needs {expected}, not {bind!r}; {hint}")

    dialect = bind.dialect  # type: ignore[attr-defined]
    if not getattr(dialect, "is_dqlite", False):
        raise ArgumentError(f"{feature} needs dqlite, not {dialect.name}+{dialect.driver}")
    return is_async


def call_driver[**P, T](method: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Call a method of the DB-API connection, and wrap its errors."""
    try:
        result = method(*arguments, **options)
        if isinstance(result, Awaitable):  # outside of a greenlet, so this raises an error
            return internals.await_(cast("Awaitable[T]", result))
    except DriverError as error:
        raise wrap_error(error) from error
    return result


def run_on[T](driver: RawDriver, steps: Steps[T]) -> T:
    """Run `steps` on a connection of the driver, or on its adapter. Errors are the driver's."""
    outcome = run_steps(getattr(driver, "driver_connection", driver), steps)
    result: T = internals.await_(outcome) if isinstance(outcome, Awaitable) else outcome
    return result


def wrap_error(error: DriverError) -> Exception:
    """Wrap a driver error in the matching SQLAlchemy error."""
    return DBAPIError.instance(None, None, error, DriverError)


def driver_connection(borrowed: DriverArg) -> Driver:
    """Return the DB-API connection; SQLAlchemy may pass the pool's wrapper of it."""
    return getattr(borrowed, "dbapi_connection", borrowed)


def read_row(driver: Driver, sql: str) -> Any:
    """Run a SELECT of the dialect's own at the leader, without a lock, and return its first row."""
    with driver.control.autocommit_reads(), closing(driver.cursor()) as cursor:
        cursor.execute(sql, (), consistency="leader")
        return cursor.fetchone()
