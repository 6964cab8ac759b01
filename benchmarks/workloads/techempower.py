"""Modelled on TechEmpower's database tests, without HTTP."""

from __future__ import annotations

import random

from benchmarks.workloads.database import Database, require
from benchmarks.workloads.pools import Connection

ROWS = 10_000
QUERIES = 20
_SELECT = "SELECT id, number FROM world WHERE id = ?"


def load(database: Database) -> None:
    """Make the table."""
    database.fill("world", "id INTEGER PRIMARY KEY, number INTEGER", ((n, n) for n in range(ROWS)))


def audit(database: Database) -> dict[str, int]:
    """Check that each row has a number that was meant for it: see `updates`."""
    require(database.count(f"world WHERE number % {ROWS} = id") == ROWS, "rows have their numbers")
    return {}


async def single(connection: Connection) -> None:
    """Read a row by its key."""
    key = random.randrange(ROWS)
    [row] = await connection.fetch(_SELECT, key)
    require(row[0] == key, "a query finds its row")


async def queries(connection: Connection) -> list[int]:
    """Read rows one by one, and return their keys: in order, or PostgreSQL would have deadlocks."""
    keys = sorted(random.sample(range(ROWS), QUERIES))
    found = [(await connection.fetch(_SELECT, key))[0][0] for key in keys]
    require(found == keys, "each query finds its row")
    return keys


async def updates(connection: Connection) -> None:
    """Read rows one by one, and give them new numbers in one batch."""
    rows = [(random.randrange(ROWS) * ROWS + key, key) for key in await queries(connection)]
    await connection.executemany("UPDATE world SET number = ? WHERE id = ?", rows)
