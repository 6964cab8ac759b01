"""Keeps what was read of the stored definitions, for the driver and the dialect.

All of it is dropped when this process may have changed a schema, or has seen a sign that another
program did. A statement with other names than the earlier ones has its tables read again, so a
column that was added meanwhile is noticed.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.stored_tables import (
    Place,
    StoredTable,
    Tables,
    TimeColumns,
    converts_zone,
    tables_of,
)

_MAX_KEYS = 2000
_MAX_TEXT = 16_384  #: characters of a statement that is kept as a key
#: How SQLite's errors begin if a table, column or index is missing.
_MISSING = ("no such", "table ", "ON CONFLICT clause")
_version = object()


def forget_definitions() -> None:
    """Have all connections of this process read the definitions again."""
    global _version  # noqa: PLW0603
    _version = object()


def note_failure(error: Error) -> None:
    """Forget that something is missing, since another program may be about to create it."""
    if error.message.startswith(_MISSING):
        forget_definitions()


class NamedTables:
    """The tables that a statement names, as they were when it first ran."""

    def __init__(self, sql: str, tables: Tables) -> None:
        """Find its time columns."""
        self.tables = tables
        self.time_columns = TimeColumns.named_by(sql, tables)


class Definitions:
    """What is known of one state of the schema. Threads share it without a lock."""

    def __init__(self) -> None:
        """Begin with nothing known."""
        self.version = _version
        self.tables: dict[str, StoredTable] = {}
        #: What follows from the tables, by the question to which it is the answer.
        self.answers: dict[object, Any] = {}

    def of_statement(self, sql: str) -> NamedTables | None:
        """Return the tables that a statement names; None if they have to be read."""
        found: NamedTables | None = self.answers.get(sql)
        if found is None and (found := self.answers.get(_key(sql))) and len(sql) <= _MAX_TEXT:
            self.answers[sql] = found
        return found

    def of_columns(self, places: Collection[Place]) -> Tables | None:
        """Return the tables that have these columns; None if they have to be read."""
        tables = self.tables.copy()
        has_all = all(table in tables and name in tables[table].columns for table, name in places)
        return tables if has_all else None

    def learn(self, rows: list[Any]) -> Tables:
        """Take the rows of `query_for`, and return their tables."""
        tables = tables_of(rows)
        if any(self.tables.get(name, new).sql != new.sql for name, new in tables.items()):
            forget_definitions()
        self.tables.update(tables)
        return tables

    def learn_statement(self, sql: str, rows: list[Any]) -> NamedTables:
        """Take the rows of `query_for` for the tables that a statement names."""
        named = self.answers[_key(sql)] = NamedTables(sql, self.learn(rows))
        return named


def _key(sql: str) -> object:
    """Return what is equal for statements that differ only in their values."""
    names = scan(sql)
    # Without a list of columns, only the number of values tells that one was added.
    return (names, hash(sql)) if names.writes_all or converts_zone(sql) else names


class DefinitionCache:
    """Belongs to one connection, or to all of an engine."""

    def __init__(self) -> None:
        """Begin with nothing known."""
        self._definitions = Definitions()

    def current(self) -> Definitions:
        """Return what is known now: the same object, as long as that holds."""
        definitions = self._definitions
        if definitions.version is not _version or len(definitions.answers) > _MAX_KEYS:
            definitions = self._definitions = Definitions()
        return definitions
