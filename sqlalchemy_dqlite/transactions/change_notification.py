"""Waits for changes of tables on SQLAlchemy's engines and connections, blocking and asyncio."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, cast, overload

from sqlalchemy import FromClause, TableClause, inspect
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import ArgumentError
from sqlalchemy.orm import Mapper

from ..common.driver_calls import call_driver, is_async_bind

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    from ..common.typing_aliases import AsyncBind, Bind, Driver
else:  # for `typing.get_type_hints` of the public functions
    AsyncBind = Bind = Any


@overload
def wait_for_change(
    bind: Engine | Connection,
    *tables: str | FromClause | type,
    after: int = 0,
    timeout: float | None = None,
) -> int: ...
@overload
def wait_for_change(
    bind: AsyncEngine | AsyncConnection,
    *tables: str | FromClause | type,
    after: int = 0,
    timeout: float | None = None,
) -> Coroutine[Any, Any, int]: ...
def wait_for_change(
    bind: Bind | AsyncBind,
    *tables: str | FromClause | type,
    after: int = 0,
    timeout: float | None = None,
) -> int | Coroutine[Any, Any, int]:
    """Wait for a change of `tables`, as the driver's method does. With asyncio, await the call.

    Args:
        bind: A connection, or an engine to take one from.
        *tables: Names, `Table` objects or mapped classes. A class also stands for the tables of its
            parents and subclasses. Without tables, any change of the database counts.
        after: The result of the previous call. With 0, the call returns at once.
        timeout: Seconds to wait. None means no limit.

    Returns:
        The version to pass to the next call. It equals `after` if `timeout` has passed.

    Raises:
        ArgumentError: `bind` is not an engine or a connection for dqlite, or one of `tables` has a
            wrong type.
        DBAPIError: Its `orig` is the driver's error, such as `ProgrammingError` for an unknown
            table, for a view, and in an open transaction.
    """
    is_async = is_async_bind(bind, "wait_for_change()", "pass the engine first", engines=True)
    names = dict.fromkeys(name for table in tables for name in _names_of(table))
    wait = partial(_wait, names=tuple(names), after=after, timeout=timeout)

    if is_async:
        return _run_async(cast("AsyncBind", bind), wait)
    if isinstance(bind, Connection):
        return wait(bind)
    with cast("Engine", bind).connect() as connection:
        return wait(connection)


def _wait(connection: Connection, names: tuple[str, ...], **options: Any) -> int:
    driver = cast("Driver", connection.connection.dbapi_connection)
    return call_driver(driver.wait_for_change, *names, **options)


async def _run_async(bind: AsyncBind, wait: Callable[[Connection], int]) -> int:
    if not hasattr(bind, "connect"):
        return await bind.run_sync(wait)
    async with bind.connect() as connection:
        return await connection.run_sync(wait)


def _names_of(table: object) -> list[str]:
    if isinstance(table, str):
        return [table]
    inspected = inspect(table, raiseerr=False)
    if isinstance(inspected, TableClause):
        return [inspected.name]
    if isinstance(inspected, Mapper):
        return [each.name for mapper in inspected.self_and_descendants for each in mapper.tables]
    raise ArgumentError(f"wait_for_change() takes names, tables and mapped classes, not {table!r}")
