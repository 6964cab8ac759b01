"""Calls methods of the driver's connections for which SQLAlchemy has no counterpart."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import ArgumentError, DBAPIError

from dqlite_dbapi import Error as DriverError

from . import internals


def is_async_bind(bind: Any, feature: str, remedy: str, *, engines: bool) -> bool:
    """Whether `bind` is for asyncio; `ArgumentError` unless it is a connection, or an engine."""
    is_async = not isinstance(bind, Engine | Connection)
    kinds: tuple[type, type] = (Connection, Engine)
    if is_async:
        # Imported here, so that `import sqlalchemy_dqlite` does not load the support for asyncio.
        with suppress(ImportError):  # it needs greenlet
            from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

            kinds = (AsyncConnection, AsyncEngine)
    if not isinstance(bind, kinds if engines else kinds[0]):
        wanted = "a connection or an engine" if engines else "a connection"
        raise ArgumentError(f"{feature} needs {wanted}, not {bind!r}; {remedy}")
    dialect = bind.dialect  # type: ignore[attr-defined]
    if not getattr(dialect, "is_dqlite", False):
        raise ArgumentError(f"{feature} needs dqlite, not {dialect.name}+{dialect.driver}")
    return is_async


def call_driver(
    connection: Connection, method: Callable[..., Any], *arguments: Any, **options: Any
) -> Any:
    """Call a method of the driver's connection, blocking or asyncio."""
    try:
        result = method(*arguments, **options)
        if connection.dialect.is_async:
            return internals.await_(result)
    except DriverError as error:
        raise wrapped(error) from error
    return result


def wrapped(error: DriverError) -> Exception:
    """Return SQLAlchemy's error for one of the driver."""
    return DBAPIError.instance(None, None, error, DriverError)
