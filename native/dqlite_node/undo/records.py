"""Records which tables of which commit are undone, so that a second run repeats nothing.

A record is a row in the table of `run_transaction`'s tokens, which Alembic's autogenerate ignores.
Its token is `undo:STAMP:TABLE`, and it never expires. If rows were left, a second
row has the token `undo-left:STAMP:TABLE`. This is stored data.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.core.exactly_once import DDL
from dqlite_dbapi.sql.internal_tables import TOKEN_TABLE
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.references import Database

_NEVER = 2**63 - 1
_NEW_KEYS = b"new keys"
_INSERT = f"INSERT OR IGNORE INTO main.{TOKEN_TABLE} VALUES (?, ?, ?)"
_DELETE = f"DELETE FROM main.{TOKEN_TABLE} WHERE token = ?"


class Record(NamedTuple):
    """The commit with the timestamp `stamp` is undone in the table with this folded name."""

    stamp: int
    table: str
    has_new_keys: bool
    has_left_rows: bool = False  #: False also for a record of format 8, which does not say

    @property
    def token(self) -> bytes:
        """The key of its row."""
        return f"undo:{self.stamp}:{self.table}".encode()

    @property
    def left_token(self) -> bytes:
        """The key of the row that exists if `has_left_rows`."""
        return f"undo-left:{self.stamp}:{self.table}".encode()


def read(database: Database, schema: str) -> set[Record]:
    """Return all records."""
    exists = f"SELECT 1 FROM {schema}.sqlite_master WHERE name = ?"
    if not database.execute(exists, [TOKEN_TABLE]).fetchall():
        return set()

    query = (
        f"SELECT token, fence FROM {schema}.{TOKEN_TABLE}"
        " WHERE token BETWEEN ? AND ? AND expires = ?"
    )
    left = {token for token, _ in database.execute(query, [b"undo-left:", b"undo-left;", _NEVER])}
    records = set()
    for token, fence in database.execute(query, [b"undo:", b"undo;", _NEVER]):
        _, stamp, table = token.decode().split(":", 2)
        record = Record(int(stamp), table, fence == _NEW_KEYS)
        records.add(record._replace(has_left_rows=record.left_token in left))
    return records


def add(live: Connection[Any], record: Record) -> None:
    """Write a record. Raises `Refused` if it exists."""
    live.execute(DDL)
    row = (record.token, _NEW_KEYS if record.has_new_keys else None, _NEVER)
    if not live.execute(_INSERT, row).rowcount:
        raise Refused(f"another undo has already made these changes to {record.table!r}")

    # The second row may exist without its record.
    live.execute(_DELETE, [record.left_token])
    if record.has_left_rows:
        note_left_rows(live, record)


def note_left_rows(live: Connection[Any], record: Record) -> None:
    """Add to a record that some rows of its table are not undone."""
    live.execute(_INSERT, (record.left_token, None, _NEVER))


def remove(live: Connection[Any], record: Record) -> None:
    """Delete a record, so that its commit can be undone again."""
    live.executemany(_DELETE, [[record.token], [record.left_token]])
