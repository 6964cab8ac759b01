"""The cursor: executes statements and fetches rows."""

from __future__ import annotations

from collections.abc import Iterable
from string.templatelib import Template
from typing import TYPE_CHECKING, Any, Generic

from dqlite_dbapi.core.batch.script import run_script
from dqlite_dbapi.core.cursor import BaseCursor
from dqlite_dbapi.core.rows import Parameters, R
from dqlite_dbapi.options import FROM_COPIES
from dqlite_dbapi.rowfactory import RowFactory
from dqlite_dbapi.sql import split

if TYPE_CHECKING:
    from dqlite_dbapi.aio.connection import AsyncConnection


class AsyncCursor(BaseCursor, Generic[R]):
    """Executes statements and fetches their rows (PEP 249).

    `R` is the type of a row: a tuple, or what the `row_factory` returns.
    """

    def __init__(
        self, connection: AsyncConnection[Any], row_factory: RowFactory[R] | None = None
    ) -> None:
        super().__init__(connection, row_factory)
        self._connection = connection

    @property
    def connection(self) -> AsyncConnection[Any]:
        """The connection that made this cursor."""
        return self._connection

    async def execute(
        self, sql: str | Template, /, parameters: Parameters = (), *, consistency: str | None = None
    ) -> AsyncCursor[R]:
        """Run one statement. Its errors have the classes of PEP 249.

        Args:
            sql: The statement. A template string has its own parameters: `{value}`, `{name:i}`
                for the name of a table or column, and `{part:q}` for another template.
            parameters: A sequence for `?` and `?1`, or a mapping for `:name`.
            consistency: For a read: `leader`, `linearizable`, `session` or `stale`; by default the
                connection's option.

        Returns:
            The cursor itself, as in `sqlite3`.

        Raises:
            ProgrammingError: The parameters do not fit, or `sql` has several statements.
            CommitUnknown: The outcome of a write with autocommit stays unknown.
        """
        statement, values = self._prepare(sql, parameters)
        connection = self._connection
        executor = self._executor

        # Three paths: a plain SELECT without a flow, a replica read, and everything else.
        if consistency is None and statement.is_simple and not executor.needs_slow_path:
            self._accept(statement, await connection._select_fast(statement, values))
            return self

        level = consistency or executor.options.consistency
        if level in FROM_COPIES and statement.is_read:
            self._accept(statement, await connection._read_replica(statement, values, level))
        else:
            flow = executor.perform(statement, values, consistency)
            self._accept(statement, await connection._run(flow))
        return self

    async def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> AsyncCursor[R]:
        """Run an INSERT, UPDATE or DELETE once for each item; `rowcount` is the sum.

        If an item fails, the changes of those before it stay, as in `sqlite3`. With autocommit, the
        items of a list or tuple are committed together, and those of other iterables one by one.
        The rows of a RETURNING clause are discarded.
        """
        await self._connection._run(self._execute_many(sql, parameters))
        return self

    async def executescript(self, script: str, /) -> AsyncCursor[R]:
        """Commit, then run the statements of `script` one by one (as `sqlite3`).

        No transaction is begun for the script. Unless it contains BEGIN and COMMIT, each statement
        is committed by itself. An error says which one has failed, and how many before it are
        committed. In a `transaction()` block nothing is committed: the script is part of the block.
        """
        if not isinstance(script, str):
            raise TypeError(f"a script must be a str, not {type(script).__name__}")
        self._require_open()
        self._clear_result()
        await self._connection._run(run_script(self._executor, split(script)))
        return self

    async def fetchone(self) -> R | None:
        """Return the next row; None after the last one."""
        async for row in self:
            return row
        return None

    async def fetchmany(self, size: int | None = None) -> list[R]:
        """Return the next `size` rows (default: `arraysize`), or fewer at the end.

        A negative `size` stands for all rows, as in `sqlite3`.
        """
        rows = self._require_rows()
        count = self.arraysize if size is None else size
        if count < 0:
            return await self.fetchall()

        result: list[Any] = []
        while len(result) < count:
            if rows.needs_chunk:
                await self._connection._fetch_more(rows)
            taken = rows.take(count - len(result))
            if not taken:
                break
            result += self._converted(taken)
        return result

    async def fetchall(self) -> list[R]:
        """Return all rows that were not fetched yet."""
        rows = self._rows
        if rows is None or self._closed or self._executor.closed:
            rows = self._require_rows()
        if rows.more:
            await self._connection._fetch_more(rows, to_end=True)
        return self._converted(rows.take_all())

    async def scroll(self, value: int, mode: str = "relative") -> None:
        """Move forward or back by `value` rows; in the mode `absolute`, to that row (PEP 249).

        Raises `IndexError` outside of the result, and `NotSupportedError` for a row that is no
        longer held.
        """
        rows = self._require_rows()
        distance = self._distance(rows, value, mode)
        if rows.move(distance):
            return
        if distance > 0 and rows.more:
            await self._connection._fetch_more(rows, to_end=True)
        if distance < 0 or not rows.move(distance):
            raise self._out_of_range(rows.fetched + distance, rows.fetched)

    async def close(self) -> None:
        """Close the cursor, and discard the rows that it has not fetched; may be called again."""
        if not self._closed:
            self._closed = True
            if self._rows is not None and self._rows.more:
                await self._connection._discard(self._rows)
            self._rows = None

    def __aiter__(self) -> AsyncCursor[R]:
        return self

    async def __anext__(self) -> R:
        # Inlines `RowBuffer.take` for a single row, since this is a hot path.
        rows = self._rows
        if rows is None or self._closed or self._executor.closed:
            rows = self._require_rows()
        index = rows.index
        if index >= len(rows.rows):
            if rows.more:
                await self._connection._fetch_more(rows)
            if not rows.has_row:  # the last chunk may have been empty
                raise StopAsyncIteration
            index = rows.index
        rows.index = index + 1
        rows.fetched += 1
        row = rows.rows[index]
        convert = self._convert
        return row if convert is None else convert(row)  # type: ignore[return-value]

    async def __aenter__(self) -> AsyncCursor[R]:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
