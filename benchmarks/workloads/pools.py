"""The pools of asyncio, ours and asyncpg's, behind one interface."""

from __future__ import annotations

import itertools
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import cache
from typing import Any

from benchmarks.workloads.database import Database
from dqlite_dbapi import Busy
from dqlite_dbapi.aio import AsyncConnectionPool


class Connection:
    """A connection that our pool has lent. Statements have `?` for their parameters."""

    def __init__(self, lent: Any, database: Database) -> None:
        self._lent, self.database = lent, database

    async def fetch(self, sql: str, *values: object) -> list[Any]:
        """Return all rows of a query."""
        return await (await self._lent.execute(sql, values)).fetchall()

    def execute(self, sql: str, *values: object) -> Awaitable[object]:
        """Run a write."""
        return self._lent.execute(sql, values)

    def executemany(self, sql: str, rows: Sequence[Sequence[object]]) -> Awaitable[object]:
        """Run a write for each row, with one commit."""
        return self._lent.executemany(sql, rows)

    def transaction(self) -> AbstractAsyncContextManager[object]:
        """Return a block that does nothing: the first write begins, and the pool commits.

        So earlier reads are not protected, as with PostgreSQL's READ COMMITTED.
        """
        return nullcontext()


class _PostgresConnection(Connection):
    async def fetch(self, sql: str, *values: object) -> list[Any]:
        return await self._lent.fetch(_numbered(sql), *values)

    def execute(self, sql: str, *values: object) -> Awaitable[object]:
        return self._lent.execute(_numbered(sql), *values)

    def executemany(self, sql: str, rows: Sequence[Sequence[object]]) -> Awaitable[object]:
        return self._lent.executemany(_numbered(sql), rows)

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return self._lent.transaction()


@cache
def _numbered(sql: str) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", sql)


async def _skip_reset(_connection: object) -> None:
    """Replace asyncpg's reset, a round trip that nearly halves its rate of single queries."""


@asynccontextmanager
async def pooled(
    work: Callable[[Connection], Awaitable[object]], database: Database, size: int, autocommit: bool
) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Yield an operation that does `work` on a connection of a pool, again after a conflict."""
    if database.is_postgres:
        import asyncpg

        pool = asyncpg.create_pool(database.url, min_size=size, max_size=size, reset=_skip_reset)
        lend = pool.acquire
        wrap = _PostgresConnection
        conflicts = (asyncpg.UniqueViolationError, asyncpg.DeadlockDetectedError)
    else:
        pool = AsyncConnectionPool(database.url, min_size=size, autocommit=autocommit)
        await pool.wait()
        lend = pool.connection
        wrap = Connection
        conflicts = (Busy,)

    async def operation() -> None:
        while True:
            try:
                async with lend() as lent:
                    await work(wrap(lent, database))
                return
            except conflicts:
                database.retries += 1

    async with pool:
        yield operation
