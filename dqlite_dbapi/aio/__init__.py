"""The asyncio driver: the same classes and functions as `dqlite_dbapi`, to be awaited."""

from __future__ import annotations

from dqlite_dbapi.aio.cluster import AsyncClient, AsyncWatch
from dqlite_dbapi.aio.connection import AsyncConnection, connect
from dqlite_dbapi.aio.cursor import AsyncCursor
from dqlite_dbapi.aio.pool import AsyncConnectionPool
from dqlite_dbapi.aio.retry import (
    begin_transaction,
    commit_transaction,
    run_transaction,
    was_applied,
)
from dqlite_dbapi.aio.transaction import AsyncTransaction

__all__ = [
    "AsyncClient",
    "AsyncConnection",
    "AsyncConnectionPool",
    "AsyncCursor",
    "AsyncTransaction",
    "AsyncWatch",
    "begin_transaction",
    "commit_transaction",
    "connect",
    "run_transaction",
    "was_applied",
]
