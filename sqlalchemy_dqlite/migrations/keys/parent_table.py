"""Reads the definition of a parent table: its key, columns and unique indexes."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import NamedTuple

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.identifiers import fold, items, parentheses

from .affected_tables import ForeignKey, Schema

_COLUMNS = "SELECT name, type, dflt_value FROM pragma_table_xinfo(?, 'main')"
_UNIQUE = (
    "SELECT list.name, list.partial, term.name, term.coll, sql"
    " FROM pragma_index_list(?, 'main') AS list, pragma_index_xinfo(list.name, 'main') AS term"
    " LEFT JOIN sqlite_master ON type = 'index' AND sqlite_master.name = list.name"
    ' WHERE list."unique" AND term.key ORDER BY list.name, term.seqno'
)
_TEXT = re.compile(r"CHAR|CLOB|TEXT|UUID", re.IGNORECASE)
_VOLATILE = re.compile(r"CURRENT_|'now'|random|unixepoch", re.IGNORECASE)


class Parent(NamedTuple):
    """A table, and the key in it that foreign keys refer to. All names are folded."""

    table: str
    key: tuple[str, ...]
    key_types: tuple[str, ...]  #: SQL that declares columns which compare as those of the key do
    columns: tuple[str, ...]  #: without the key
    volatile: frozenset[str]  #: those of them whose default differs each time
    unique_keys: tuple[tuple[str, ...], ...]  #: without the primary key
    conflicts: tuple[str, ...]  #: SQL conditions for the rows that the row `new` may replace
    texts: frozenset[str]  #: the columns that hold text


def read_parent(schema: Schema, foreign_key: ForeignKey) -> Steps[Parent | None]:
    """Describe what a key refers to. Return None if that table or its columns are missing."""
    table = foreign_key.parent
    key = foreign_key.parent_columns
    rows = yield _COLUMNS, (table,)
    primary = schema.primary[table]
    types = {fold(name): "BLOB" if kind in ("", "ANY") else kind for name, kind, _ in rows}
    if table not in schema.names or len(key) != len(foreign_key.columns) or key - types.keys():
        return None

    indexes: dict[str, dict[str, str]] = defaultdict(dict)  # the collation of each column
    terms: dict[str, list[str]] = defaultdict(list)
    new = ", ".join(f"new.{name} AS {name}" for name in map(quoted, types))
    for index, is_partial, column, collation, sql in (yield _UNIQUE, (table,)):
        term = quoted(column) if column else _terms(sql)[len(terms[index])]
        value = f"new.{term}" if column else f"(SELECT {term} FROM (SELECT {new}))"  # noqa: S608
        terms[index].append(f"({term}) = {value} COLLATE {quoted(collation)}")
        indexes[index]["" if is_partial else fold(column or "")] = quoted(collation)
    terms[""] = [f"{name} = new.{name}" for name in map(quoted, primary)]  # a rowid has no index

    collation_of = next((each for each in indexes.values() if each.keys() == set(key)), {})
    return Parent(
        table,
        key,
        key_types=tuple(f"{quoted(types[c])} COLLATE {collation_of.get(c, 'BINARY')}" for c in key),
        columns=tuple(name for name in types if name not in key),
        volatile=frozenset(fold(name) for name, _, value in rows if _VOLATILE.search(value or "")),
        unique_keys=tuple(u for u in map(tuple, indexes.values()) if all(u) and u != primary),
        conflicts=tuple(" AND ".join(each) for each in terms.values() if each),
        texts=frozenset(name for name, kind in types.items() if _TEXT.search(kind)),
    )


def _terms(create_index: str) -> list[str]:
    """Return the SQL of the columns and expressions of an index."""
    listed = next(parentheses(single_tokens(create_index)))
    terms = items([token for token in listed if token.upper not in ("ASC", "DESC")])
    return [create_index[term[0].start : term[-1].end] for term in terms]
