"""What every contestant written in Python shares; needs nothing but the standard library.

A contestant is a process. It reads orders, one JSON list `[operation, n, m]` a line, from its
standard input, and answers each with one JSON object a line on its standard output:

- `wall`, `cpu`, `members`: seconds, of the clock and of the processor time that the contestant and
  all members spent;
- `calls`: what `wall` is to be divided by: calls, rows or bytes;
- `laps`: seconds of each call, where an operation is one short call repeated `n` times;
- `error`: why there is no figure.

The environment variable MEMBER_CLOCKS has the ids of the clocks of the members' processor time,
for `clock_gettime`, and DATA the folder where they keep their data.
"""

from __future__ import annotations

import gc
import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Reply = dict[str, Any]

MANY = "INSERT INTO many (name, price, stock, batch) VALUES (?, ?, ?, ?)"
INSERT = "INSERT INTO item (name) VALUES (?)"
FETCH = "SELECT id, name, price, stock FROM big LIMIT ?"
JOINED = (
    "SELECT big.id, big.name, big.price, big.stock, big_1.id AS id_1, big_1.name AS name_1, "
    "big_1.price AS price_1, big_1.stock AS stock_1 "
    "FROM big LEFT OUTER JOIN big AS big_1 ON big_1.id = big.stock WHERE big.id = ?"
)
BLOB_READ = "SELECT data FROM large"
BLOB_WRITE = "INSERT OR REPLACE INTO written VALUES (1, ?)"
#: For tables that SQLAlchemy creates: the default of `dqlite://`, which other sides need by name.
TABLE_OPTIONS = {"sqlite_autoincrement": True}


def _member_seconds() -> float:
    return sum(time.clock_gettime(int(clock)) for clock in os.environ["MEMBER_CLOCKS"].split())


class Meter:
    """Measures the time that passes, and that processors spend, from its making on."""

    def __init__(self) -> None:
        self._members = _member_seconds()
        self._cpu = time.process_time()
        self._wall = time.perf_counter()

    def reply(self, calls: int) -> Reply:
        """The answer to an order that did the work of `calls` since."""
        return {
            "wall": time.perf_counter() - self._wall,
            "cpu": time.process_time() - self._cpu,
            "members": _member_seconds() - self._members,
            "calls": calls,
        }


def many_rows(count: int) -> list[tuple[str, float, int, int]]:
    """Rows for `MANY`."""
    return [(f"item number {i}", i * 0.5, i % 100, 7) for i in range(count)]


def repeat(action: Callable[[], object], n: int) -> Reply:
    """Measure `n` calls one by one."""
    clock = time.perf_counter
    laps = []
    meter = Meter()
    for _ in range(n):
        start = clock()
        action()
        laps.append(clock() - start)
    return {**meter.reply(n), "laps": laps}


def once(action: Callable[[], object], calls: int, times: int = 1) -> Reply:
    """Measure a call that does the work of `calls`, `times` over; freeing its result counts."""
    meter = Meter()
    for _ in range(times):
        action()
    return meter.reply(calls * times)


def _status(field: str) -> int:
    for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines():
        if line.startswith(field):
            return int(line.split()[1]) * 1024
    raise LookupError(field)


def _size(rows: list[Any]) -> int:
    """Bytes of a list of rows with all that it holds, each object counted once."""
    seen: dict[int, int] = {id(rows): sys.getsizeof(rows)}
    for row in rows:
        seen[id(row)] = sys.getsizeof(row)
        for value in row:
            seen[id(value)] = sys.getsizeof(value)
    return sum(seen.values())


class Growth:
    """Peak growth of the resident size, in bytes, between its making and `peak`."""

    def __init__(self) -> None:
        gc.collect()
        Path("/proc/self/clear_refs").write_text("5", encoding="ascii")
        self._before = _status("VmRSS")

    def peak(self) -> int:
        """Bytes that the process grew by at most."""
        return _status("VmHWM") - self._before


def memory(fetch: Callable[[], list[Any]]) -> Reply:
    """Peak growth while `fetch` makes a list of rows, as a multiple of that list's own size."""
    growth = Growth()
    rows = fetch()
    peak = growth.peak()
    return {"wall": peak / _size(rows), "cpu": 0.0, "members": 0.0, "calls": 1, "peak": peak}


def serve(contestant: object) -> None:
    """Obey orders with the methods of `contestant` until the input ends."""
    for line in sys.stdin:
        operation, n, m = json.loads(line)
        method = getattr(contestant, operation, None)
        try:
            reply = method(n, m) if method else {"error": "does not do this"}
        except Exception as error:
            reply = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(reply), flush=True)


def tables(rows: int, blob: int) -> list[str]:
    """SQL that makes what the operations use: `big` of `rows` rows, `large` of `blob` bytes."""
    number = f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
    made = [
        "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT)",
        "CREATE TABLE many (name TEXT, price REAL, stock INTEGER, batch INTEGER)",
        "CREATE TABLE big (id INTEGER PRIMARY KEY, name TEXT, price REAL, stock INTEGER)",
        "CREATE TABLE large (id INTEGER PRIMARY KEY, data BLOB)",
        "CREATE TABLE written (id INTEGER PRIMARY KEY, data BLOB)",
        "CREATE TABLE thing (id INTEGER PRIMARY KEY, name TEXT, price REAL, stock INTEGER)",
    ]

    if rows:
        made.append(
            "INSERT INTO big SELECT i, 'item number ' || i, i * 0.5, i % 100 "
            f"FROM ({number} SELECT i FROM n)"
        )
    if blob:
        made.append(f"INSERT INTO large VALUES (1, randomblob({blob}))")
    return made
