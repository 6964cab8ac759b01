"""What differs between dqlite and PostgreSQL for a blocking client, and what a client counts."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing
from importlib import import_module
from typing import Any

ORDERS = 100_000  #: rows with which that table starts, by default


class InconsistentError(Exception):
    """A result, or the data after a run, is wrong."""


def require(holds: bool, condition: str) -> None:
    """Raise `InconsistentError` unless the condition holds."""
    if not holds:
        raise InconsistentError(f"this condition does not hold: {condition}")


def letters(count: int) -> str:
    """Return a random text of this length."""
    return random.randbytes(count).hex()[:count]


class Database:
    """A database, as one process uses it. PostgreSQL runs its default level, READ COMMITTED."""

    def __init__(self, url: str, orders: int = ORDERS) -> None:
        self.url = url
        self.orders = orders
        self.is_postgres = url.startswith("postgresql:")
        self.is_concurrent = "begin=concurrent" in url
        self.driver = import_module("psycopg" if self.is_postgres else "dqlite_dbapi")
        self.confirmed: Counter[str] = Counter()  #: commits, by the names that `audit` uses
        self.retries = 0

    def translate(self, sql: str) -> str:
        """Adapt a statement, which may have `?` and FOR UPDATE, to the driver."""
        return sql.replace("?", "%s") if self.is_postgres else sql.replace(" FOR UPDATE", "")

    def count(self, rows: str) -> int:
        """Count rows on a new connection. `rows`: a query from behind its FROM."""
        with closing(self.driver.connect(self.url, autocommit=True)) as db:
            return db.execute(f"SELECT count(*) FROM (SELECT 1 FROM {rows}) found").fetchone()[0]

    def fill(
        self, table: str, columns: str, rows: Iterable[Sequence[Any]], index: str = ""
    ) -> None:
        """Make or replace a table. `index`: the columns of a secondary index."""
        rows = list(rows)
        columns = columns.replace("BLOB", "bytea") if self.is_postgres else columns

        with closing(self.driver.connect(self.url)) as db:
            db.execute(f"DROP TABLE IF EXISTS {table}")
            db.execute(f"CREATE TABLE {table} ({columns})")

            if self.is_postgres:
                with db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                    for row in rows:
                        copy.write_row(row)
            elif rows:
                db.executemany(f"INSERT INTO {table} VALUES ({','.join('?' * len(rows[0]))})", rows)

            if index:
                db.execute(f"CREATE INDEX {table}_index ON {table} ({index})")
            db.execute(f"ANALYZE {table}")
            db.commit()
