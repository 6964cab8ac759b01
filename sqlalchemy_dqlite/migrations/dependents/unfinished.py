"""Refuses a migration that ends with a half-done change of type, for `dqlite://`.

A batch only logs what is left to do, since the revision or a later one may do it next.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from sqlalchemy.engine import Dialect

from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Column, Definition
from dqlite_dbapi.sql.identifiers import fold, literal
from dqlite_dbapi.sql.virtual_tables import VirtualTable

from ..common.catalog import is_refusal
from ..common.strict_mode import follows_sqlite, refuse
from ..conversion.unreadable_values import NewType, Rows, of_default, of_values

_TABLE = (
    "SELECT name, sql FROM main.sqlite_master WHERE type = 'table' AND name = {} COLLATE NOCASE"
)
_IN_REVISION = "Do that in the revision, after the batch"
_COMMITTED = "Do that now: the change of type is committed, and the next run does not check it"


class Unfinished:
    """What the batches of a migration have left to do. All names are case-folded."""

    def __init__(self, run: Rows, dialect: Dialect) -> None:
        self._run = run
        self._dialect = dialect
        #: By table and column: new types that some values or the default do not fit.
        self._columns: dict[str, dict[str, NewType]] = {}
        #: Those of them, by identity, that a commit has left unfinished.
        self._committed: list[NewType] = []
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

    def note_ddl(self, sql: str) -> None:
        """Follow a statement of the revision that has dropped or renamed a table or a column."""
        if not (self._columns or self.indexes):
            return
        match [token.name for token in single_tokens(sql) if token.text != ";"]:
            case ["drop", "table", *place, table] if "temp" not in place:
                self._columns.pop(table, None)
                self.indexes.pop(table, None)
            case ["alter", "table", *_, table, "rename", "to", new]:
                self._columns[new] = self._columns.pop(table, {})
                if table in self.indexes:
                    self.indexes[new] = self.indexes.pop(table)
            case ["alter", "table", *_, table, "rename", "column", old, "to", new] | [
                "alter", "table", *_, table, "rename", old, "to", new
            ] if old in self._columns.get(table, {}):  # fmt: skip
                self._columns[table][new] = self._columns[table].pop(old)

    def forget_finished(self) -> None:
        """End a revision. Later ones may write any values where it has finished a change."""
        if follows_sqlite(self._dialect):
            return
        self.indexes = {name: text for name, text in self.indexes.items() if self._is_stale(name)}
        columns: dict[str, dict[str, NewType]] = {}
        for table, column, new in self._stored_columns():
            values = of_values(self._run, f"main.{quoted(table)}", column, new)
            if any(of_default(self._run, column, new)) or any(values):
                columns.setdefault(fold(table), {})[fold(column.name)] = new
        self._columns = columns

    def check(self, *, is_last: bool) -> None:
        """Raise `CommandError` if the coming commit would leave a step undone.

        Unless `is_last`, a later revision may still update unreadable values, as on PostgreSQL.
        """
        if follows_sqlite(self._dialect):
            return
        found = [text for name, text in self.indexes.items() if self._is_stale(name)]
        hint = _IN_REVISION
        for table, column, new in self._stored_columns():
            problems = list(of_default(self._run, column, new))
            if is_last:
                problems += of_values(self._run, f"main.{quoted(table)}", column, new)
            found += [f"{table}.{column.name} {problem}" for problem in problems]
            if problems and any(new is each for each in self._committed):
                hint = _COMMITTED

        self.indexes = {}
        if is_last or found:
            self._columns = {}
        self._committed = [new for types in self._columns.values() for new in types.values()]
        if found:
            refuse(self._dialect, ". ".join(found), hint)

    def _stored_columns(self) -> Iterator[tuple[str, Column, NewType]]:
        """Yield each unfinished column that still exists, with its table's name and its type."""
        for table, types in self._columns.items():
            for name, sql in self._stored(table) if types else ():
                for column in Definition.parse(name, sql).columns:
                    if new := types.get(fold(column.name)):
                        yield name, column, new

    def _is_stale(self, index: str) -> bool:
        """Whether SQLite finds that a full-text table differs from its content."""
        for name, sql in self._stored(index):
            # FTS5 reads the content only on request; FTS4 always does.
            is_fts5 = VirtualTable.of(name, sql).module == "fts5"
            rank, one = (", rank", ", 1") if is_fts5 else ("", "")
            table = quoted(name)
            try:
                self._run(
                    f"INSERT INTO main.{table} ({table}{rank}) VALUES ('integrity-check'{one})"  # noqa: S608
                )
            except Error as error:
                if not is_refusal(error):
                    raise
                return True
        return False

    def _stored(self, table: str) -> list[tuple[str, str]]:
        return self._run(_TABLE.format(literal(table)))
