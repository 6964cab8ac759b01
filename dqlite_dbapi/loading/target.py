"""The database into which a source is restored: what it has, and how that compares."""

from __future__ import annotations

import marshal
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import blake2b
from itertools import islice
from typing import Any

from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.rows import RowBuffer
from dqlite_dbapi.errors import Error, OperationalError, ProgrammingError
from dqlite_dbapi.loading.batches import is_too_slow
from dqlite_dbapi.loading.resumable import YIELD_EVERY, ResumableLoad, StateTable
from dqlite_dbapi.loading.sqlite_source import USED_SIZE, Source, Table
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.internal_tables import LOAD_TABLE, TOKEN_TABLE
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.util.escaping import get_logger

_log = get_logger("dqlite_dbapi.load")
LACKING_HINT = "members load these when they start, with the options functions and extensions"
_RECORD = StateTable(
    LOAD_TABLE,
    read=f"SELECT position, digest FROM {LOAD_TABLE}",  # noqa: S608 - a constant
    write=f"UPDATE {LOAD_TABLE} SET position = ?, digest = ?",  # noqa: S608
)
_IS_USERS = f"name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name != '{TOKEN_TABLE}'"
_OBJECTS = f"SELECT name, type, sql FROM sqlite_master WHERE {_IS_USERS}"  # noqa: S608
_TABLES = f"SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND {_IS_USERS}"  # noqa: S608


def not_empty(message: str) -> ProgrammingError:
    """Return the error for a target that has data, and may not be overwritten."""
    return ProgrammingError(message, hint="use overwrite=True to replace all that it has")


def _conflict() -> OperationalError:
    return OperationalError(
        "another load is writing to the same database",
        hint="wait for the other one, or stop it and start over with overwrite=True",
    )


@dataclass
class Checksum:
    """A checksum that ignores the order of rows, which changes when an R-tree is filled again."""

    value: int = 0
    rows: int = 0

    def add(self, row: tuple[Any, ...]) -> None:
        """Include a row."""
        self.value += int.from_bytes(blake2b(marshal.dumps(row, 2)).digest(), "little")
        self.rows += 1


class Target:
    """The database of a connection that only one restore uses."""

    def __init__(self, executor: Executor, source: Source, deadline: float) -> None:
        self.load = ResumableLoad(executor, _RECORD, _conflict, deadline)
        self._source = source

    def is_empty(self, *, is_required: bool) -> Flow[bool]:
        """Whether it has nothing but tokens. Raises `ProgrammingError` if that `is_required`."""
        for name, kind, _ in (yield from self.load.query(f"{_OBJECTS} LIMIT 1")):
            if is_required:
                raise not_empty(f"the target database is not empty: it has the {kind} {name}")
            return False
        return True

    def used_size(self) -> Flow[int]:
        """Return the bytes of its pages, without the free ones."""
        [(size,)] = yield from self.load.query(USED_SIZE)
        return int(size)

    def clear(self) -> Flow[None]:
        """Drop all tables and views, within the open transaction."""
        tables = yield from self.load.query(_TABLES)
        # Shadow tables go with their virtual tables, even those that are listed as ordinary ones.
        for wanted, keyword in (("view", "VIEW"), ("virtual", "TABLE"), ("table", "TABLE")):
            for name, kind in tables:
                if kind == wanted:
                    yield from self.load.execute(f"DROP {keyword} IF EXISTS {quoted(name)}")

    def drop_interrupted(self) -> Flow[bool]:
        """Drop what an interrupted load has left, if the source has all of it; return whether."""

        def drop() -> Flow[bool]:
            # The comparison holds the write lock, so that no change can come between it and DROP.
            if (yield from self.load.recorded()) is None or not (yield from self._is_in_source()):
                return False
            yield from self.clear()
            return True

        has_record = (yield from self.load.recorded()) is not None
        return has_record and (yield from self.load.transaction(drop))

    def _is_in_source(self) -> Flow[bool]:
        """Whether it has only definitions of the source, and the first rows of its tables."""
        found = {name: sql for name, _, sql in (yield from self.load.query(_OBJECTS))}
        found.pop(LOAD_TABLE, None)
        known = {lookup(sql).text for sql in self._source.definitions()}
        if any(lookup(sql).text not in known for sql in found.values()):
            return False
        for table in self._source.tables:
            for part in table.parts if table.name in found else ():
                actual = yield from self.checksum(part)
                if actual != (yield from self.expected(part, actual.rows)):
                    return False
        return True

    def checksum(self, table: Table) -> Flow[Checksum]:
        """Hash a table's rows, in several queries if members limit their time."""
        checksum = Checksum()
        while True:
            done = checksum.rows  # skipping rows is much faster than reading them
            try:
                yield from self._each_row(f"{table.compare} LIMIT -1 OFFSET {done}", checksum.add)
            except Error as error:
                if not is_too_slow(error) or checksum.rows == done:
                    raise
            else:
                return checksum

    def expected(self, table: Table, count: int | None = None) -> Flow[Checksum]:
        """Hash the same rows in the source, or the first `count` of them."""
        checksum = Checksum()
        for row in islice(self._source.comparison_rows(table), count):
            if not checksum.rows % YIELD_EVERY:
                yield Sleep(0)  # lets other tasks run
            checksum.add(tuple(row))
        return checksum

    def _each_row(self, sql: str, consume: Callable[[tuple[Any, ...]], object]) -> Flow[int]:
        """Pass the rows of a query to `consume`, and count them. One chunk is held at a time."""
        count = 0
        reply = yield from self.load.executor.execute(lookup(sql), ())
        while isinstance(reply, RowBuffer):
            for row in reply.take_all():  # type codes may follow the values
                consume(tuple(row[: len(reply.names)]))
                count += 1
            if not reply.more:
                break
            yield from self.load.executor.stream.read_chunk(reply)
        return count

    # -- after the commit, when an error would tell the user that the restore has failed

    def count_violations(self) -> Flow[int | None]:
        """Count rows that break foreign keys. Return None if they cannot be checked."""
        try:
            count = yield from self._each_row("PRAGMA foreign_key_check", len)
        except Error as error:
            _log.warning("foreign keys cannot be checked: %s", error.details)
            return None

        if count:
            _log.warning("%d rows break foreign keys, as in the source", count)
        return count

    def probe_schema(self) -> Flow[None]:
        """Log each view and trigger that cannot run, such as for a function that members lack."""
        import sqlite3

        try:
            for name, sql in self._source.probes():
                yield from self._probe(name, sql)
        except sqlite3.Error as error:
            _log.warning("views and triggers cannot be checked: %s", error)

    def _probe(self, name: str, sql: str) -> Flow[None]:
        try:
            yield from self.load.query(f"EXPLAIN {sql}")
        except OperationalError as error:
            if error.is_retryable or error.is_disconnect:
                raise
            if "no such function" in error.message:
                _log.warning("%s does not work in this cluster: %s", name, error.message)
