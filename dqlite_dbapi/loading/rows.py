"""Copies a source row by row, where its pages cannot be sent. Members build the indexes."""

# ruff: noqa: S608 - names cannot be parameters; they are quoted
from __future__ import annotations

import secrets
import sys
from collections.abc import Callable
from dataclasses import replace
from itertools import groupby

from dqlite_dbapi.core.batch.script import Script
from dqlite_dbapi.errors import SQLITE_ERROR, DataError, OperationalError
from dqlite_dbapi.loading.batches import MAX_BYTES, MAX_ITEMS, Copier
from dqlite_dbapi.loading.resumable import LoadState
from dqlite_dbapi.loading.source_reader import SourceReader, Step
from dqlite_dbapi.loading.sqlite_source import Source, Table
from dqlite_dbapi.loading.target import LACKING_HINT, Checksum, Target
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.internal_tables import LOAD_TABLE, TOKEN_TABLE
from dqlite_dbapi.sql.statement import lookup

_CREATE_RECORD = (
    f"CREATE TABLE {LOAD_TABLE} (id INTEGER PRIMARY KEY CHECK (id = 1),"
    " position INTEGER NOT NULL, digest TEXT NOT NULL)"
)
_CHANGED = "if another program wrote to the database, load again with overwrite=True"
_RECOMPUTE = (
    "to accept the new values, run this again with recompute=True. To keep the old ones, move them"
    " to a plain column in the source"
)


class RowCopy:
    """Writes the rows of one source, and compares them before the last commit."""

    def __init__(
        self, target: Target, source: Source, batch: int | None, report: Callable[[int], None]
    ) -> None:
        """`batch`: the most rows at a time. `report` gets the number of those that were sent."""
        self._target = target
        self._load = target.load
        self._source = source
        self._batch = batch
        self._report = report
        self._tables = [table for table in source.tables if table.name != TOKEN_TABLE]
        self._expected: list[tuple[Table, Checksum, DataError]] = []

    def expect(self, *, values: bool, generated: bool) -> Flow[None]:
        """Hash what is to be compared, while no writer waits for that."""
        self._expected = []
        for table in self._tables:
            differs = f"table {table.name} has values that differ from the source"
            wanted = [(part, DataError(differs, hint=_CHANGED)) for part in table.parts if values]
            for column in table.generated if generated else ():
                differs = (
                    f"the generated column {column} of table {table.name} has other values than in"
                    " the source: members compute it again, and their SQLite may round differently"
                )
                only_column = replace(table, columns=(column,))
                wanted.append((only_column, DataError(differs, hint=_RECOMPUTE)))
            for part, error in wanted:
                self._expected.append((part, (yield from self._target.expected(part)), error))

    def at_once(self, *, overwrite: bool) -> Flow[None]:
        """Replace everything in one transaction. The caller rolls it back after an error."""
        reader = SourceReader(self._source, indexes_first=False)
        count = min(self._batch or sys.maxsize, MAX_ITEMS)
        yield from self._load.execute("BEGIN IMMEDIATE")
        if not (yield from self._target.is_empty(is_required=not overwrite)):
            yield from self._target.clear()
        while steps := (yield from reader.take(count, MAX_BYTES)):
            yield from self._apply(steps)
            self._report(reader.rows)
        yield from self._verify()
        yield from self._load.executor.commit()

    def in_parts(self) -> Flow[None]:
        """Fill an empty database in several transactions, which `dqlite_load` counts meanwhile.

        The indexes come before the rows, since one of them may be too large for a transaction.
        """
        load = self._load
        reader = SourceReader(self._source, indexes_first=True, run=secrets.token_hex(16))

        def begin() -> Flow[LoadState]:
            yield from self._target.is_empty(is_required=True)
            yield from load.execute(_CREATE_RECORD)
            yield from load.execute(f"INSERT INTO {LOAD_TABLE} VALUES (1, 0, '')")
            return reader.state

        yield from load.advance(begin)
        copier = Copier(load, reader, self._apply, self._batch)
        while (yield from copier.commit_next()):
            self._report(reader.rows)
        yield from self._verify()
        yield from load.advance(lambda: load.execute(f"DROP TABLE {LOAD_TABLE}"))

    def _apply(self, batch: list[Step]) -> Flow[None]:
        for has_rows, steps in groupby(batch, lambda step: step[1] is not None):
            if has_rows:
                for sql, rows in steps:
                    try:
                        yield from self._load.execute_many(sql, rows or ())
                    except OperationalError as error:
                        raise _with_statement(sql, error) from None
            else:
                texts = [lookup(sql).text for sql, _ in steps]
                script = Script(self._load.executor, texts)
                try:
                    yield from script.run()
                except OperationalError as error:
                    raise _with_statement(texts[script.done], error) from None

    def _verify(self) -> Flow[None]:
        """Compare the number of rows of each table, and what `expect` has hashed."""
        for table in self._tables:
            [(count,)] = yield from self._load.query(f"SELECT count(*) FROM {quoted(table.name)}")
            if count != (wanted := self._source.counts[table.name]):
                problem = f"table {table.name} has {count} rows instead of {wanted}"
                raise DataError(problem, hint=_CHANGED)
        for part, checksum, error in self._expected:
            if (yield from self._target.checksum(part)) != checksum:
                raise error


def _with_statement(sql: str, error: OperationalError) -> OperationalError:
    """Add the statement to the message of an error that its text has caused."""
    if (error.code or 0) & 0xFF == SQLITE_ERROR:
        error.message += f", in {sql.strip()[:80]}"
    if error.message.startswith("no such collation"):
        error.hint = LACKING_HINT
    return error
