"""Records which tables of which commit are undone, so that a second run repeats nothing.

A record is a row in the table of `run_transaction`'s tokens, which Alembic's autogenerate ignores
in all releases. Its token is `undo:STAMP:TABLE`, and it never expires. This is stored data.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from dqlite_dbapi import Connection
from dqlite_dbapi.core.retry import DDL
from dqlite_dbapi.sql.internal_tables import TOKEN_TABLE
from dqlite_node.undo.errors import Refused
from dqlite_node.undo.references import Database

_NEVER = 2**63 - 1
_NEW_KEYS = b"new keys"


class Record(NamedTuple):
    """The commit with the timestamp `stamp` is undone in the table with this folded name."""

    stamp: int
    table: str
    has_new_keys: bool

    @property
    def token(self) -> bytes:
        """The key of its row."""
        return f"undo:{self.stamp}:{self.table}".encode()


def read(database: Database, schema: str) -> set[Record]:
    """Return all records."""
    exists = f"SELECT 1 FROM {schema}.sqlite_master WHERE name = ?"
    if not database.execute(exists, [TOKEN_TABLE]).fetchall():
        return set()

    records = set()
    for token, fence in database.execute(
        f"SELECT token, fence FROM {schema}.{TOKEN_TABLE}"
        " WHERE token BETWEEN ? AND ? AND expires = ?",
        [b"undo:", b"undo;", _NEVER],
    ):
        _, stamp, table = token.decode().split(":", 2)
        records.add(Record(int(stamp), table, fence == _NEW_KEYS))
    return records


def add(live: Connection[Any], record: Record) -> None:
    """Write a record. Raises `Refused` if it exists."""
    live.execute(DDL)
    row = (record.token, _NEW_KEYS if record.has_new_keys else None, _NEVER)
    if not live.execute(f"INSERT OR IGNORE INTO main.{TOKEN_TABLE} VALUES (?, ?, ?)", row).rowcount:
        raise Refused(f"another undo has already made these changes to {record.table!r}")


def remove(live: Connection[Any], record: Record) -> None:
    """Delete a record, so that its commit can be undone again."""
    live.execute(f"DELETE FROM main.{TOKEN_TABLE} WHERE token = ?", [record.token])
