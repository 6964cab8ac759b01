"""Describes a table, and the staging table that holds its changed rows.

A staging table has one row for each row that the commit deleted, inserted or updated, with the
values before the commit (`old0`, ...) and after it (`new0`, ...). `is_left` marks those that later
changes keep from being undone. In SQL, `s` is a staged row, and `t` a row of the table itself.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from dqlite_dbapi.backup.schema_stubs import is_without_rowid
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import ROWID_NAMES
from dqlite_dbapi.sql.identifiers import fold
from dqlite_node.undo.errors import Refused


def identical(one: str, other: str) -> str:
    """Return SQL that compares exactly: `IS` takes 1 for 1.0, 0.0 for -0.0, or 'a' for 'A'."""
    return (
        f"CASE WHEN {one} IS NOT {other} COLLATE BINARY OR typeof({one}) != typeof({other}) THEN 0"
        f" WHEN {one} = 0 AND typeof({one}) = 'real' THEN atan2({one}, -1) = atan2({other}, -1)"
        " ELSE 1 END"
    )


def all_of(conditions: Iterable[str]) -> str:
    """Return SQL that is true if all conditions are."""
    return f"({' AND '.join(conditions) or 1})"


class Column(NamedTuple):
    """A column that can be written, or a hidden rowid."""

    name: str
    declared_type: str
    number: int

    @property
    def sql(self) -> str:
        """Its quoted name."""
        return quoted(self.name)

    @property
    def old(self) -> str:
        """The staging column with its value before the commit."""
        return f"old{self.number}"

    @property
    def new(self) -> str:
        """The staging column with its value after the commit."""
        return f"new{self.number}"

    @property
    def is_unchanged(self) -> str:
        """SQL: the commit did not change this value of the staged row."""
        return identical(f"s.{self.old}", f"s.{self.new}")


@dataclass
class Table:
    """A table as it was at the time of the commit."""

    name: str
    definition: str
    staging: str  #: the name of its staging table
    columns: list[Column]
    rowid: Column | None  #: if it has a rowid that is none of the columns
    key: dict[Column, str]  #: the primary key, or else the rowid, with the collations of its index
    counts: dict[str, int] = field(default_factory=dict)  #: of staged rows, by their kind
    overwritten: list[Column] = field(default_factory=list)  #: in any of the updated rows

    @property
    def sql(self) -> str:
        """Its quoted name."""
        return quoted(self.name)

    @property
    def moved_keys(self) -> str:
        """The name of the temporary table with its `taken` keys, and a `free` one for each."""
        return f"{self.staging}_keys"

    @property
    def stored(self) -> list[Column]:
        """The columns, and the hidden rowid."""
        return [*self.columns, self.rowid] if self.rowid else self.columns

    @property
    def locator(self) -> dict[Column, str]:
        """The key by which SQLite stores the rows, with its collations."""
        return {self.rowid: "BINARY"} if self.rowid else self.key

    @property
    def has_primary_key(self) -> bool:
        """Whether its rows are identified by declared columns."""
        return self.rowid not in self.key

    @property
    def reuses_keys(self) -> bool:
        """Whether SQLite reuses its keys. A program that repeats a key means the same row."""
        words = {token.upper for token in single_tokens(self.definition)}
        return self.rowid is None and words.isdisjoint({"AUTOINCREMENT", "WITHOUT"})

    @property
    def create_staging(self) -> str:
        """The definition of the staging table, from its name on."""
        parts = ["number INTEGER PRIMARY KEY", "kind TEXT", "is_left INTEGER DEFAULT 0"]
        for column in self.stored:
            # Equal affinities let joins use indexes. But outside of a STRICT table, ANY converts.
            declared = column.declared_type
            affinity = "BLOB" if fold(declared) in ("", "any") else quoted(declared)
            parts += [f"{column.old} {affinity}", f"{column.new} {affinity}"]
        return f"{self.staging} ({', '.join(parts)})"

    def column(self, name: str) -> Column:
        """Return a column of a foreign key. Raises `Refused` for a generated one."""
        for column in self.columns:
            if fold(column.name) == fold(name):
                return column
        raise Refused(f"a foreign key uses {name!r}, which is no ordinary column of {self.name!r}")

    def has_key(self, side: str) -> str:
        """Return SQL: the row `t` has the `old` or the `new` key of the staged row `s`."""
        return all_of(
            f"t.{column.sql} = s.{side}{column.number} COLLATE {quoted(collation)}"
            for column, collation in self.key.items()
        )


def read_table(past: sqlite3.Connection, name: str, definition: str, staging: str) -> Table:
    """Describe a table of the schema `pre`. Raises `Refused` if its rows cannot be identified."""
    info = past.execute(
        "SELECT name, type, cid, pk, hidden FROM pragma_table_xinfo(?, 'pre')", [name]
    ).fetchall()
    columns = {cid: Column(each, kind, cid) for each, kind, cid, _, hidden in info if not hidden}
    index = past.execute(
        "SELECT cid, coll FROM pragma_index_list(?, 'pre') AS list,"
        " pragma_index_xinfo(list.name, 'pre') WHERE origin = 'pk' AND key",
        [name],
    ).fetchall()

    # A primary key without an index is the rowid.
    alias = [(cid, "BINARY") for _, _, cid, is_key, _ in info if is_key and not index]
    key = {columns[cid]: collation for cid, collation in index or alias}
    rowid = None
    if not alias and not is_without_rowid(single_tokens(definition)):
        taken = {fold(row[0]) for row in info}
        free = [each for each in ROWID_NAMES if each not in taken]
        if not free:
            raise Refused(f"the columns of {name!r} hide all names of its rowid")
        rowid = Column(free[0], "INTEGER", len(info))
        key = key or {rowid: "BINARY"}
    return Table(name, definition, staging, list(columns.values()), rowid, key)
