"""Tables and views as their stored definitions have them, and the time columns among theirs."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from dqlite_dbapi.sql.identifiers import closing, literal
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.sql.tokenizer import fold, single_tokens

if TYPE_CHECKING:
    from dqlite_dbapi.sql.ddl import Column

#: The folded names of a table and of one of its columns.
type Place = tuple[str, str]
type Tables = Mapping[str, StoredTable]

# As bytes, so that no converter matters. A temporary table comes last, and hides the other.
_DEFINITIONS = """
WITH RECURSIVE
  stored AS (
    SELECT *, 0 AS is_temp FROM sqlite_master UNION ALL SELECT *, 1 FROM sqlite_temp_master),
  named(name) AS (
    SELECT lower(name) FROM stored WHERE name COLLATE NOCASE IN ({})
    UNION SELECT lower(used.name) FROM named, stored AS view, stored AS used
    WHERE view.type = 'view' AND lower(view.name) = named.name AND used.type IN ('table', 'view')
      AND instr(replace(lower(view.sql), '""', '"'), lower(used.name)))
SELECT CAST(type AS BLOB), CAST(tbl_name AS BLOB), CAST(sql AS BLOB) FROM stored
WHERE lower(tbl_name) IN named AND (type IN ('table', 'view') OR substr(sql, 8, 6) = 'UNIQUE')
ORDER BY is_temp, type = 'index'
"""
_ZONE = re.compile("'(?:localtime|utc)'", re.IGNORECASE)
_LIST_OF_NAMES = re.compile(r"\)\s*AS\s*(?:\(|SELECT\b|WITH\b)", re.IGNORECASE)
_TIME_FUNCTIONS = frozenset({"DATE", "TIME", "DATETIME", "JULIANDAY", "UNIXEPOCH", "STRFTIME"})


class StoredTable:
    """A table or a view. `unique_indexes` has the SQL of each CREATE UNIQUE INDEX."""

    def __init__(self, name: str, sql: str, *, is_view: bool) -> None:
        """Parse nothing yet."""
        self.name, self.sql, self.is_view = name, sql, is_view
        self.unique_indexes: list[str] = []

    @cached_property
    def columns(self) -> dict[str, Column]:
        """The columns by their folded names; none for a view or a virtual table."""
        # Only now, since most programs never need these, and importing them takes milliseconds.
        from dqlite_dbapi.sql.ddl import Definition
        from dqlite_dbapi.sql.virtual_tables import is_virtual

        if self.is_view or is_virtual(self.sql):
            return {}
        return {fold(each.name): each for each in Definition.parse(self.name, self.sql).columns}


def query_for(names: Iterable[str]) -> str:
    """Return the query for the definitions of some tables, and of all that views among them use."""
    return _DEFINITIONS.format(", ".join(map(literal, sorted(names))))


def tables_of(rows: Iterable[Any]) -> Tables:
    """Return the tables by their folded names, given the rows of `query_for`."""
    tables: dict[str, StoredTable] = {}
    for row in rows:
        kind, name, sql = (each.decode(errors="replace") for each in row[:3])
        if kind == "index":
            tables[fold(name)].unique_indexes.append(sql)
        else:
            tables[fold(name)] = StoredTable(name, sql, is_view=kind == "view")
    return tables


def converts_zone(sql: str) -> bool:
    """Whether SQL converts a time to or from the local zone, and that time is not the clock's."""
    tokens = single_tokens(sql) if "'" in sql and _ZONE.search(sql) else []
    for at, token in enumerate(tokens[:-1]):
        if token.upper in _TIME_FUNCTIONS and tokens[at + 1].text == "(":
            inside = tokens[at + 2 : closing(tokens, at + 1)]
            names = {each.name for each in inside if each.depth == token.depth + 1}
            if names & {"localtime", "utc"} and not names & {"now", "current_timestamp"}:
                return True
    return False


def _aliases(sql: str) -> set[str]:
    """Return the names that SQL may give to results; all, if a view or a CTE lists its own."""
    tokens = single_tokens(sql)
    if _LIST_OF_NAMES.search(sql):
        return {token.name for token in tokens}
    return {name.name for last, name in pairwise(tokens) if last.text.upper() in ("AS", ")")}


class TimeColumns:
    """Some time columns, sorted by what their definitions say."""

    def __init__(self, columns: Mapping[Place, Column], converting: Sequence[str] = ()) -> None:
        """`converting`: the SQL that names them and that of its views, if that converts a zone."""
        self.columns = columns
        self.are_converted = bool(converting)
        #: The names that stand for stored times all the same: they follow no call, as its alias.
        self.plain_names = {name for _, name in columns}.difference(*map(_aliases, converting))
        self.utc = frozenset(place for place, column in columns.items() if column.is_utc)
        self.unknown = frozenset(columns) - self.utc
        self.uniform = frozenset(place for place in self.utc if columns[place].is_uniform)
        self.are_uniform = bool(columns) and len(self.uniform) == len(columns)

    @classmethod
    def named_by(
        cls, sql: str, tables: Tables, typed: Collection[Place] = (), *, with_results: bool = False
    ) -> TimeColumns:
        """Return the time columns that a statement names, also through views.

        `typed` has columns that hold times, however they are declared. `with_results` adds the
        columns of a `SELECT *`.
        """
        columns = {}
        texts = [sql]
        for text in texts:  # which grows by the views
            names = scan(text)
            has_all = names.writes_all or (names.reads_all and (with_results or text is not sql))
            for table in names.tables & tables.keys():
                stored = tables[table]
                if stored.is_view and stored.sql not in texts:
                    texts.append(stored.sql)
                for name, column in stored.columns.items():
                    is_time = column.is_time or column.is_utc or (table, name) in typed
                    if is_time and (has_all or name in names.words):
                        columns[table, name] = column
        return cls(columns, texts if any(map(converts_zone, texts)) else ())

    @classmethod
    def at(cls, places: Collection[Place], tables: Tables) -> TimeColumns:
        """Return some columns. One of a view stands for all that the view names."""
        columns: dict[Place, Column] = {}
        for table, name in places:
            if (stored := tables.get(table)) and stored.is_view:
                columns |= cls.named_by(stored.sql, tables, with_results=True).columns
            elif stored and name in stored.columns:
                columns[table, name] = stored.columns[name]
        return cls(columns)
