"""The types of what SQLAlchemy passes to the dialect. Import them under `TYPE_CHECKING` only."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection, Engine
    from sqlalchemy.engine.default import DefaultExecutionContext
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    import dqlite_dbapi
    from dqlite_dbapi.core.connection import BaseConnection

    from .meaning import ConfiguredDialect

    #: A DB-API connection. With asyncio it is an `AdaptedConnection`, which imitates this class.
    type Driver = dqlite_dbapi.Connection[Any]
    #: What the driver's blocking and asyncio connections have in common.
    type RawDriver = BaseConnection
    type Bind = Engine | Connection
    type AsyncBind = AsyncEngine | AsyncConnection

    # SQLAlchemy declares general types where it passes ours, and an override may not narrow them.
    # `Ours | Any` accepts each such argument, while its use is still checked against `Ours`.
    # Unlike a cast, it costs no call for each statement.
    type DriverArg = Driver | Any
    type CursorArg = dqlite_dbapi.Cursor[Any] | Any
    type DialectArg = ConfiguredDialect | Any
    type ContextArg = Context | Any

    class Context(DefaultExecutionContext):
        """One execution. Its compiler depends on the statement, and is None for plain SQL."""

        dialect: ConfiguredDialect
        compiled: Any
