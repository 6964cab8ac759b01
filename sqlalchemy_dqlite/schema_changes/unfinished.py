"""Refuses a migration that ends with a half-done change of type, for `dqlite://`.

A batch only logs what is left to do, since the revision or a later one may do it next.
"""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy.engine import Dialect

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Column, Definition
from dqlite_dbapi.sql.identifiers import fold, literal

from .conversion.unreadable_values import NewType, Rows, problems
from .strict_mode import follows_sqlite, refuse

_TABLE = (
    "SELECT name, sql FROM main.sqlite_master WHERE type = 'table' AND name = {} COLLATE NOCASE"
)


class Unfinished:
    """What the batches of a migration have left to do. All names are case-folded."""

    def __init__(self, run: Rows, dialect: Dialect) -> None:
        self._run = run
        self._dialect = dialect
        #: By table and column: new types that some values or the default do not fit.
        self._columns: dict[str, dict[str, NewType]] = {}
        #: By name: the full-text tables that are out of date, and how to say that.
        self.indexes: dict[str, str] = {}

    def note_batch(self, table: Definition, changed: Mapping[Column, NewType | None]) -> None:
        """Follow a table's columns. `changed`: those with a new type, which is None if it fits."""
        before = self._columns.get(fold(table.name), {})
        self._columns[fold(table.name)] = {
            fold(column.name): new
            for column in table.columns
            if (new := changed.get(column, before.get(fold(column.source or ""))))
        }

    def check(self) -> None:
        """Raise `CommandError` for what is still left to do, and forget all of it."""
        columns, self._columns = self._columns, {}
        indexes, self.indexes = self.indexes, {}
        if follows_sqlite(self._dialect):
            return

        found = [message for name, message in indexes.items() if self._stored(name)]
        for table, types in columns.items():
            for name, sql in self._stored(table) if types else ():
                for column in Definition.parse(name, sql).columns:
                    if new := types.get(fold(column.name)):
                        found += problems(self._run, name, f"main.{quoted(name)}", column, new)
        if found:
            refuse(self._dialect, ". ".join(found), "Do that in the revision, after the batch")

    def _stored(self, table: str) -> list[tuple[str, str]]:
        return self._run(_TABLE.format(literal(table)))
