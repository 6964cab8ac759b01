"""Makes a script fail before a rebuild would lose what the run online keeps.

The script knows only `copy_from`. But it may create a trigger or an index again afterwards, as
revisions for SQLite do, so its check is written when the rest of the script is known.
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from dqlite_dbapi import Error
from dqlite_dbapi.sql import quoted, single_tokens, split
from dqlite_dbapi.sql.ddl import Definition, Index
from dqlite_dbapi.sql.identifiers import fold, literal
from dqlite_dbapi.sql.names import scan

from ..common.catalog import Catalog
from ..dependents.recreated_objects import parse_create

_REMEDY = (
    ". Run the revision without --sql; or list it in copy_from, drop it before the batch, or"
    " create it again right after the batch"
)
#: No row depends on such an index, so it may be missing for a while.
_IS_NOT_UNIQUE = "sql LIKE 'CREATE INDEX %'"


class Written(NamedTuple):
    """A part of a script, and whether it belongs to a batch."""

    text: str
    is_own: bool


class LossCheck(NamedTuple):
    """A table that a script is about to rebuild: `old` as `copy_from` has it, and `new`."""

    catalog: Catalog
    old: Definition
    new: Definition
    indexes: Sequence[Index]  #: that the batch creates
    may_lose_columns: bool
    may_lose_autoincrement: bool

    def sql(self, later: Iterable[Written], version_table: str) -> str:
        """Return the statement that fails, given the rest of the script."""
        name = literal(self.old.name)
        losses = ["SELECT NULL AS loss"]
        if not self.may_lose_columns:
            known = ", ".join(literal(column.name) for column in self.old.columns)
            losses.append(
                f"SELECT 'the column ' || name FROM pragma_table_info({name})"
                f" WHERE name COLLATE NOCASE NOT IN ({known})"
            )
        if (kept := self._kept(later, fold(version_table))) is not None:
            losses += self._lost_parts(kept)
        # Only a trigger can RAISE, but the error of a bad JSON path quotes that path.
        message = f"'the rebuild of ' || {name} || ' would lose ' || loss || {literal(_REMEDY)}"
        listed = "\nUNION ALL ".join(losses)
        return (
            f"SELECT json_extract('0', {message}) AS checked FROM (\n{listed}) WHERE loss NOTNULL"
        )

    def _lost_parts(self, kept: dict[str, str]) -> Iterator[str]:
        """Yield the queries for triggers, indexes, AUTOINCREMENT and collations."""
        name = literal(self.old.name)
        own = f"FROM {self.catalog.qualified('sqlite_master')} AS m"
        own += f" WHERE tbl_name = {name} COLLATE NOCASE"
        sources = {fold(column.source or "") for column in self.new.columns}
        dropped = [column for column in self.old.columns if fold(column.name) not in sources]
        names = ", ".join(literal(column.name) for column in dropped)
        goes_with_its_columns = (
            f"SELECT min(ifnull(i.name, '') COLLATE NOCASE IN ({names}))"
            " FROM pragma_index_info(m.name) AS i"
        )
        cases = "".join(f"\n  WHEN lower(name) = {literal(k)} THEN {v}" for k, v in kept.items())
        yield (
            f"SELECT 'the ' || type || ' ' || name {own} AND type != 'table' AND sql NOTNULL"
            f" AND NOT CASE WHEN ({goes_with_its_columns}) THEN 1{cases} ELSE 0 END"
        )

        # No pragma tells a collation. But a compound query compares by that of its first column.
        table = self.catalog.qualified(self.old.name)
        dropped_collations = "".join(
            f"\n  + EXISTS (SELECT t.{quoted(column.name)} FROM {table} AS t WHERE 0"
            " UNION SELECT 'a' INTERSECT VALUES ('A'), ('a '))"
            for column in dropped
            if not column.find("COLLATE")
        )
        own, sql = f"{own} AND type = 'table'", self.old.sql(name)
        yield f"SELECT 'a COLLATE' {own} AND NOT {_has_no_more('COLLATE', sql)}{dropped_collations}"
        if not self.may_lose_autoincrement:
            yield f"SELECT 'AUTOINCREMENT' {own} AND NOT {_has_no_more('AUTOINCREMENT', sql)}"

    def _kept(self, later: Iterable[Written], version_table: str) -> dict[str, str] | None:
        """Return for each name the SQL that says whether that trigger or index is no loss.

        None if the table is dropped before anything is written.
        """
        words = ("UNIQUE", "COLLATE", "DESC", "WHERE")
        listed = {
            fold(index.name): " AND ".join(_has_no_more(word, index.sql) for word in words)
            for index in self.indexes
        }
        kept: dict[str, str] = {}
        has_written = False
        for statement, names, is_own in _statements(later):
            is_kept = _IS_NOT_UNIQUE if has_written else "1"
            match names:
                case ["insert" | "update" | "delete" | "replace" | "with", *_] if not is_own:
                    has_written = has_written or scan(statement).written != {version_table}
                    continue
                case ["drop", "table", *_, name] if not (is_own or has_written):
                    if name == fold(self.old.name):
                        return None
                    continue
                case ["drop", "index" | "trigger", *start, name]:
                    if start[:2] != ["if", "exists"] and name not in listed:
                        is_kept = "0"  # that statement would fail
                case ["create", *_] if new := parse_create(statement):
                    name = fold(new.name)
                case _:
                    continue
            if name not in listed or not (is_own or has_written):
                kept.setdefault(name, is_kept)
        return listed | kept


def _has_no_more(word: str, sql: str) -> str:
    """Return the SQL for whether a stored definition has this word no more often than `sql`."""
    count = f"(length(sql) - length(replace(upper(sql), '{word}', ''))) / {len(word)}"
    return f"{count} <= {sql.upper().count(word)}"


def _statements(parts: Iterable[Written]) -> Iterator[tuple[str, list[str], bool]]:
    """Yield each statement, its folded words, and whether it belongs to a batch."""
    for text, is_own in parts:
        with suppress(Error):
            for statement in split(text):
                if tokens := [each for each in single_tokens(statement) if each.text != ";"]:
                    yield statement[tokens[0].start :], [each.name for each in tokens], is_own
