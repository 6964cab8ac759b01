"""Describes a foreign key with what identifies the rows on both of its sides."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import NamedTuple

from dqlite_dbapi.core.supervision import Steps
from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.names import fold

from .schema import ForeignKey, Schema

_COLUMNS = "SELECT name, type, dflt_value, pk FROM pragma_table_xinfo(?, 'main') ORDER BY pk, cid"
_UNIQUE = (
    "SELECT list.name, list.partial, term.name, term.coll, sql"
    " FROM pragma_index_list(?, 'main') AS list, pragma_index_xinfo(list.name, 'main') AS term"
    " LEFT JOIN sqlite_master ON type = 'index' AND sqlite_master.name = list.name"
    ' WHERE list."unique" AND term.key ORDER BY list.name, term.seqno'
)
_TEXT = re.compile(r"CHAR|CLOB|TEXT|UUID", re.IGNORECASE)
_VOLATILE = re.compile(r"CURRENT_|'now'|random|unixepoch", re.IGNORECASE)


class Reference(NamedTuple):
    """A foreign key whose parent table exists. All names are folded."""

    key: ForeignKey
    parent_key: tuple[str, ...]
    child_id: tuple[str, ...]  #: the rowid, or else the primary key
    columns: tuple[str, ...]  #: of the parent, without its key
    volatile: frozenset[str]  #: those of them whose default differs each time
    unique_keys: tuple[tuple[str, ...], ...]  #: of the parent, without its primary key
    conflicts: tuple[str, ...]  #: SQL conditions for the parent rows that the row `new` may replace
    texts: frozenset[str]  #: the parent's columns that hold text


def read_reference(schema: Schema, key: ForeignKey) -> Steps[Reference | None]:
    """Describe a key; None if its parent table or columns are missing."""
    rows = [(fold(name), *rest) for name, *rest in (yield _COLUMNS, (key.parent,))]
    types = {name: kind for name, kind, _, _ in rows}
    primary = tuple(name for name, _, _, position in rows if position)
    parent_key = key.parent_columns or primary
    is_valid = len(parent_key) == len(key.columns) and types.keys() >= set(parent_key)
    if not is_valid or key.parent not in schema.names:
        return None
    child_id: tuple[str, ...] = ("_rowid_",)
    if key.child in schema.without_rowid:
        child_id = tuple(fold(row[0]) for row in (yield _COLUMNS, (key.child,)) if row[3])
    unique_keys, conflicts = yield from _read_unique_keys(key.parent, list(types), primary)
    return Reference(
        key,
        parent_key,
        child_id,
        columns=tuple(name for name in types if name not in parent_key),
        volatile=frozenset(name for name, _, default, _ in rows if _VOLATILE.search(default or "")),
        unique_keys=unique_keys,
        conflicts=conflicts,
        texts=frozenset(name for name, kind in types.items() if _TEXT.search(kind)),
    )


def _read_unique_keys(
    table: str, columns: list[str], primary: tuple[str, ...]
) -> Steps[tuple[tuple[tuple[str, ...], ...], tuple[str, ...]]]:
    """Return the `unique_keys` and `conflicts` of a table."""
    keys: dict[str, list[str]] = defaultdict(list)
    terms: dict[str, list[str]] = defaultdict(list)
    new = ", ".join(f"new.{name} AS {name}" for name in map(quoted, columns))
    for index, is_partial, column, collation, sql in (yield _UNIQUE, (table,)):
        term = quoted(column) if column else _terms(sql)[len(terms[index])]
        value = f"new.{term}" if column else f"(SELECT {term} FROM (SELECT {new}))"  # noqa: S608
        terms[index].append(f"({term}) = {value} COLLATE {quoted(collation)}")
        keys[index].append("" if is_partial else fold(column or ""))
    terms[""] = [f"{name} = new.{name}" for name in map(quoted, primary)]  # a rowid has no index
    return (
        tuple(tuple(key) for key in keys.values() if all(key) and tuple(key) != primary),
        tuple(" AND ".join(each) for each in terms.values() if each),
    )


def _terms(create_index: str) -> list[str]:
    """Return the SQL of the columns and expressions of an index."""
    terms, start, end = [], 0, 0
    for token in single_tokens(create_index):
        if (token.text, token.depth) in (("(", 0), (",", 1), (")", 0)):
            terms.append(create_index[start:end])
            start = token.end
        elif token.upper not in ("ASC", "DESC"):
            end = token.end
    return terms[1:]
