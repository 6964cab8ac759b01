"""The types of what SQLAlchemy passes to the dialect. Import them under `TYPE_CHECKING` only."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection, Engine
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    import dqlite_dbapi
    from dqlite_dbapi.core.connection import BaseConnection

    from .base import DqliteDialectBase, ExecutionContext

    #: A DB-API connection. With asyncio it is an `AdaptedConnection`, which imitates this class.
    Driver: TypeAlias = dqlite_dbapi.Connection[Any]
    #: What the driver's blocking and asyncio connections have in common.
    RawDriver: TypeAlias = BaseConnection
    Context: TypeAlias = ExecutionContext
    Bind: TypeAlias = Engine | Connection
    AsyncBind: TypeAlias = AsyncEngine | AsyncConnection

    # SQLAlchemy declares general types where it passes ours, and an override may not narrow them.
    # `Ours | Any` accepts each such argument, while its use is still checked against `Ours`.
    # Unlike a cast, it costs no call for each statement.
    DriverArg: TypeAlias = Driver | Any
    CursorArg: TypeAlias = dqlite_dbapi.Cursor[Any] | Any
    DialectArg: TypeAlias = DqliteDialectBase | Any
    ContextArg: TypeAlias = ExecutionContext | Any
