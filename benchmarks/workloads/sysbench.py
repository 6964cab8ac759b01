"""Modelled on sysbench's oltp_read_write, with one table and uniform keys."""

from __future__ import annotations

from random import randrange

from benchmarks.workloads.database import Database, letters, require
from benchmarks.workloads.pools import Connection

ROWS = 10_000
POINT_READS = 10
RANGE = 100
_RANGE_READS = (
    "SELECT c FROM sbtest WHERE id BETWEEN ? AND ?",
    "SELECT sum(k) FROM sbtest WHERE id BETWEEN ? AND ?",
    "SELECT c FROM sbtest WHERE id BETWEEN ? AND ? ORDER BY c",
    "SELECT DISTINCT c FROM sbtest WHERE id BETWEEN ? AND ? ORDER BY c",
)


def _row(key: int) -> tuple[int, int, str, str]:
    return key, randrange(ROWS), letters(119), letters(59)


def load(database: Database) -> None:
    """Make the table."""
    columns = "id INTEGER PRIMARY KEY, k INTEGER NOT NULL, c CHAR(120) NOT NULL, pad CHAR(60)"
    database.fill("sbtest", columns, map(_row, range(ROWS)), index="k")


def audit(database: Database) -> dict[str, int]:
    """Check that each deleted row was inserted again."""
    require(database.count("sbtest") == ROWS, "no row is missing")
    return {}


async def read_write(connection: Connection) -> None:
    """Run 14 reads and 4 writes, and commit."""
    async with connection.transaction():
        for _ in range(POINT_READS):
            found = await connection.fetch("SELECT c FROM sbtest WHERE id = ?", randrange(ROWS))
            require(len(found) == 1, "a reader sees no half transaction")
        for sql in _RANGE_READS:
            low = randrange(ROWS)
            await connection.fetch(sql, low, low + RANGE - 1)

        counted, changed, replaced = (randrange(ROWS) for _ in range(3))
        await connection.execute("UPDATE sbtest SET k = k + 1 WHERE id = ?", counted)
        await connection.execute("UPDATE sbtest SET c = ? WHERE id = ?", letters(119), changed)
        await connection.execute("DELETE FROM sbtest WHERE id = ?", replaced)
        await connection.execute("INSERT INTO sbtest VALUES (?, ?, ?, ?)", *_row(replaced))
