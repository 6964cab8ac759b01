"""Finds BOOLEAN columns of an existing table that require or hold words instead of 1 and 0."""

# ruff: noqa: S608 - names cannot be parameters; they are quoted
from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Any

from dqlite_dbapi import Connection
from dqlite_dbapi.cli.csv_load.columns import Column
from dqlite_dbapi.cli.csv_load.inference import BOOLEANS
from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Definition
from dqlite_dbapi.sql.identifiers import fold, literal

_DEFINITION = (
    "SELECT sql FROM sqlite_master WHERE name = ? COLLATE NOCASE AND sql LIKE 'CREATE TABLE%'"
)
_WORDS = ", ".join(map(literal, BOOLEANS))
_TRUE_WORDS = ", ".join(literal(word) for word, value in BOOLEANS.items() if value)


def definition_of(connection: Connection[Any], table: str) -> str | None:
    """Return the CREATE TABLE of a table; None for a view or a virtual table."""
    row = connection.execute(_DEFINITION, (table,)).fetchone()
    return None if row is None else str(row[0])


def check_names_words(table: str, definition: str | None, column: Column) -> bool:
    """Whether a CHECK compares this column with a word such as 't'."""
    if definition is None:
        return False

    checks = Definition.parse(table, definition).clauses("CHECK")
    return any(fold(column.name) in _compared_with_words(check) for check, _ in checks)


def _compared_with_words(check: Clause) -> Iterator[str]:
    """Yield the columns of each condition that has a word such as 't'. AND and OR separate them."""
    for _, tokens in groupby(check.body, lambda token: token.upper in ("AND", "OR")):
        condition = set(tokens)
        if any(token.kind == "string" and token.name in BOOLEANS for token in condition):
            yield from (token.name for token in check.references if token in condition)


def repair_of_words(connection: Connection[Any], table: str, column: Column) -> str | None:
    """Return the UPDATE that stores 1 and 0, if the column already holds a word such as 't'."""
    name = quoted(column.name)
    word = f"lower(trim({name}))"
    where = f"WHERE {word} IN ({_WORDS})"
    if not connection.execute(f"SELECT 1 FROM {quoted(table)} {where} LIMIT 1").fetchall():
        return None
    return f"UPDATE {quoted(table)} SET {name} = {word} IN ({_TRUE_WORDS}) {where}"
