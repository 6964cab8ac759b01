"""Lets a revision create a trigger or an index again that a batch has kept.

Alembic's own batch mode loses triggers and indexes on expressions, so revisions that were written
for it create them again. The new definition then replaces the old one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.names import fold, unquoted

_CREATE = re.compile(
    r"(?:\s|--[^\n]*\n|/\*.*?\*/)*CREATE\s+(?:UNIQUE\s+)?(?:INDEX|TRIGGER)\b", re.I | re.S
)


class _Creation(NamedTuple):
    kind: str
    name: str
    table: str
    drop: str


class Recreated:
    """The triggers and indexes that a CREATE may replace, once."""

    def __init__(self) -> None:
        self._names: set[tuple[str, str]] = set()
        self._tables: set[str] = set()

    def allow(self, objects: Iterable[tuple[str, str]]) -> None:
        """Add objects, each as its kind and name."""
        self._names |= {(kind, fold(name)) for kind, name in objects}

    def allow_all_of(self, table: str) -> None:
        """Add all objects of a table, for an offline script, which does not know them."""
        self._tables.add(fold(table))

    def drop_for(self, sql: str) -> str | None:
        """Return the statement that has to come before `sql`, if any."""
        found = _creation(sql) if self._names or self._tables else None
        if found is None or not (
            (found.kind, found.name) in self._names or found.table in self._tables
        ):
            return None
        self._names.discard((found.kind, found.name))
        return found.drop


def _creation(sql: str) -> _Creation | None:
    head = _CREATE.match(sql)
    tokens = single_tokens(sql[head.end() :]) if head else []
    if [token.upper for token in tokens[:3]] == ["IF", "NOT", "EXISTS"]:
        del tokens[:3]
    on = next((n for n, token in enumerate(tokens[:-2]) if token.upper == "ON"), None)
    if head is None or not on:
        return None
    kind = "index" if head[0].upper().endswith("INDEX") else "trigger"
    path = [unquoted(token) for token in (tokens[:3:2] if tokens[1].text == "." else tokens[:1])]
    drop = f"DROP {kind.upper()} IF EXISTS {'.'.join(map(quoted, path))}"
    return _Creation(kind, fold(path[-1]), fold(unquoted(tokens[on + 1])), drop)
