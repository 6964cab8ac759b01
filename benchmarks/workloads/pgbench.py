"""Modelled on MagicStack's pgbench, which compares drivers by large results and batches."""

from __future__ import annotations

import random

from benchmarks.workloads.database import Database, letters, require
from benchmarks.workloads.pools import Connection

NARROW_ROWS = 1000
WIDE_ROWS = 600
BLOBS = 100
BLOB_SIZE = 1000
_BATCH = [(1, 22, 33, "twelve chars", 4.5, 66_666_666, "twelve again")] * 1000


def load(database: Database) -> None:
    """Make the tables. `wide` resembles PostgreSQL's catalog of types."""
    database.fill("narrow", "id INTEGER PRIMARY KEY", zip(range(NARROW_ROWS)))
    database.fill(
        "wide",
        "a TEXT, b INTEGER, c INTEGER, d SMALLINT, e BOOLEAN, f TEXT, g BOOLEAN, h BOOLEAN, i TEXT,"
        " j INTEGER, k INTEGER, l INTEGER",
        (
            (letters(16), 11, 10, -1, False, "A", False, True, ",", n * 20, n * 7, n)
            for n in range(WIDE_ROWS)
        ),
    )
    database.fill("blobs", "b BLOB", [(random.randbytes(BLOB_SIZE),)] * BLOBS)
    database.fill(
        "batch", "a INTEGER, b INTEGER, c INTEGER, d TEXT, e FLOAT, f INTEGER, g TEXT", []
    )


def audit(database: Database) -> dict[str, int]:
    """Count the inserted rows."""
    return {"rows": database.count("batch")}


async def narrow(connection: Connection) -> None:
    """Fetch many rows of one column."""
    require(len(await connection.fetch("SELECT id FROM narrow")) == NARROW_ROWS, "all rows come")


async def wide(connection: Connection) -> None:
    """Fetch many rows of many columns."""
    rows = await connection.fetch("SELECT * FROM wide WHERE d = ? AND h = ?", -1, True)
    require(len(rows) == WIDE_ROWS, "all rows come")


async def blobs(connection: Connection) -> None:
    """Fetch BLOBs."""
    require(len(await connection.fetch("SELECT b FROM blobs")) == BLOBS, "all rows come")


async def batch(connection: Connection) -> None:
    """Insert many rows."""
    await connection.executemany("INSERT INTO batch VALUES (?, ?, ?, ?, ?, ?, ?)", _BATCH)
    connection.database.confirmed["rows"] += len(_BATCH)
