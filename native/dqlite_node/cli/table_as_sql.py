"""Writes a table of a SQLite file as SQL text that adds what is missing in another database."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from typing import Any

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.identifiers import literal
from dqlite_dbapi.util.escaping import printable

_MAX_STATEMENT = 1 << 16  #: characters of rows after which a statement ends
_GENERATED = (2, 3)  #: kinds of columns that SQLite fills by itself


def table_text(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield statements for a table with its rows, indexes and triggers.

    They change nothing that exists: neither the table nor rows with the same key. Raises
    LookupError with a message if the file does not have the table, or if it is a virtual one or a
    view. `database` must give bytes that are not UTF-8 as surrogates.
    """
    rows = database.execute(
        "SELECT sql FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL"
        " ORDER BY type = 'trigger', type = 'index'",
        [table],
    ).fetchall()
    if not rows:
        raise LookupError(f"there was no table {table!r} at that time")
    if not rows[0][0].upper().startswith("CREATE TABLE") or table.lower().startswith("sqlite_"):
        kind = "is a view, a virtual table or one of SQLite's own"
        raise LookupError(f"{table!r} {kind}: write the whole database to a file instead")

    first, *others = (_if_not_exists(sql) for (sql,) in rows)
    yield first
    yield from _inserts(database, table)
    yield from _sequence(database, table)
    yield from others


def _if_not_exists(sql: str) -> str:
    """Add IF NOT EXISTS; SQLite stores each statement with CREATE and the kind in front."""
    for kind in ("CREATE TABLE", "CREATE UNIQUE INDEX", "CREATE INDEX", "CREATE TRIGGER"):
        if sql.upper().startswith(kind):
            return f"{sql[: len(kind)]} IF NOT EXISTS{sql[len(kind) :]};"
    return f"{sql};"


def _inserts(database: sqlite3.Connection, table: str) -> Iterator[str]:
    name = quoted(table)
    columns = database.execute(f"PRAGMA table_xinfo({name})").fetchall()
    # A row of table_xinfo has the name at index 1, `pk` at 5, and `hidden` at 6.
    names = [quoted(column[1]) for column in columns if column[6] not in _GENERATED]
    if not any(column[5] for column in columns):  # without a primary key, rows have only numbers
        taken = {column[1].lower() for column in columns}
        names += [each for each in ("rowid", "_rowid_", "oid") if each not in taken][:1]

    head = f"INSERT OR IGNORE INTO {name} ({', '.join(names)}) VALUES\n"
    lines: list[str] = []
    size = 0
    for row in database.execute(f"SELECT {', '.join(names)} FROM {name}"):  # noqa: S608 - quoted
        lines.append(f"({','.join(map(_literal, row))})")
        size += len(lines[-1])
        if size >= _MAX_STATEMENT:
            yield head + ",\n".join(lines) + ";"
            lines = []
            size = 0
    if lines:
        yield head + ",\n".join(lines) + ";"


def _literal(value: Any) -> str:
    """Write a value as SQL; as bytes if it is text that a pipe, a terminal or SQL would change."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if not isinstance(value, str):
        return repr(value).replace("inf", "9e999")  # SQL has no name for infinity
    if printable(value, keep="\n\t") == value:
        return literal(value)
    return f"CAST(x'{value.encode(errors='surrogateescape').hex()}' AS TEXT)"


def _sequence(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Keep the keys of deleted rows from being used again, if the table is AUTOINCREMENT."""
    if database.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchone():
        for name, last in database.execute(
            "SELECT name, seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE", [table]
        ):
            change = f"SET seq = max(seq, {last}) WHERE name = {_literal(name)}"
            yield f"UPDATE sqlite_sequence {change};"
