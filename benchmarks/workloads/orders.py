"""A table with UUID keys and three indexes, so that each INSERT changes scattered pages."""

from __future__ import annotations

import random
import uuid
from contextlib import closing
from datetime import datetime

from benchmarks.workloads.database import Database

INSERT = "INSERT INTO orders VALUES (?, ?, ?, ?, ?, ?)"
ORDERS_PER_CUSTOMER = 10
LOAD_TIMEOUT = 900  #: seconds

#: A note is a random part of this text.
_TEXT = 2 * (
    "please leave the parcel at the front door, call before delivery; gift wrap, "
    "invoice to the office on the second floor. Ring twice, it is urgent, thanks! "
)
_NOTE_LENGTH = 80
_NOTE_STARTS = 149

# A hash that Python and both servers can compute. Each factor gives 32 bits of a key.
_PRIME = 4294967291
_FACTORS = (1597334677, 1812433253, 1103515245, 2024337845)


def _key(number: int) -> str:
    """Return 32 digits that look like a random UUID."""
    return "".join(f"{number * number % _PRIME * factor % _PRIME:08x}" for factor in _FACTORS)


def _key_sql(database: Database, number: str) -> str:
    """Return `_key` as an SQL expression."""
    parts = [f"({number}) * ({number}) % {_PRIME} * {factor} % {_PRIME}" for factor in _FACTORS]
    if database.is_postgres:
        digits = " || ".join(f"lpad(to_hex({part}), 8, '0')" for part in parts)
        return f"({digits})::uuid"
    return f"printf('%08x%08x%08x%08x', {', '.join(parts)})"


def _customers(database: Database) -> int:
    return max(database.orders // ORDERS_PER_CUSTOMER, 1)


def load(database: Database) -> None:
    """Let the server make the rows. The types are those of SQLAlchemy's `Uuid` and `DateTime`."""
    if database.is_postgres:
        key_type = "uuid"
        created = "to_timestamp(1.7e9 + n)"
        options = {}
    else:
        key_type = "CHAR(32)"
        created = "datetime(1.7e9 + n, 'unixepoch') || '.123456'"
        options = {"timeout": LOAD_TIMEOUT}

    key = _key_sql(database, "n")
    customer = _key_sql(database, f"n * n % 1000003 % {_customers(database)}")
    note = f"substr('{_TEXT}', CAST(n * n % {_NOTE_STARTS} + 1 AS INTEGER), {_NOTE_LENGTH})"

    with closing(database.driver.connect(database.url, autocommit=True, **options)) as db:
        db.execute(
            f"CREATE TABLE orders (id {key_type} PRIMARY KEY, customer {key_type},"
            " state TEXT, total INTEGER, note TEXT, created TIMESTAMP)"
        )
        # Indexes that are built afterwards have full pages, which each new row would split.
        db.execute("CREATE INDEX orders_customer ON orders (customer)")
        db.execute("CREATE INDEX orders_created ON orders (created)")

        if not database.is_postgres:
            db.execute("PRAGMA cache_size = -150000")  # only for this connection
        db.execute(
            "WITH RECURSIVE numbers (n) AS (SELECT CAST(1 AS BIGINT)"
            f" UNION ALL SELECT n + 1 FROM numbers WHERE n < {database.orders})"
            f" INSERT INTO orders SELECT {key}, {customer}, 'new', n * n % 99991,"
            f" {note}, {created} FROM numbers"
        )
        if database.is_postgres:
            db.execute("VACUUM ANALYZE orders")


def audit(database: Database) -> dict[str, int]:
    """Count the inserted rows."""
    return {"rows": database.count("orders") - database.orders}


def new_row(database: Database) -> tuple[object, ...]:
    """Return values for `INSERT`."""
    customer = _key(random.randrange(_customers(database)))
    total = random.randrange(100, 100_000)
    start = random.randrange(_NOTE_STARTS)
    note = _TEXT[start : start + _NOTE_LENGTH]
    return uuid.uuid4().hex, customer, "new", total, note, str(datetime.now())
