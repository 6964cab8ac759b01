"""`python benchmarks/reads.py`: what reads of members' own copies cost, and how old they are.

Each reader is a process that asks one member all the time. On few processors members and readers
are in each other's way, so the processor time of a member for each read says more than the number
of reads. The age of rows says something only if the processors have time: see the lines "with
pauses".
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import click

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import dqlite_dbapi
from benchmarks.worlds import member_clocks
from dqlite_dbapi.snapshot import snapshot
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode
from dqlite_node import LocalCluster
from tests.support.raw import RawClient

ROWS = 50_000
ROW_BYTES = 1000  #: 50 MB in all
FOREVER = 2**64 - 1
SELECT = "SELECT pad FROM t WHERE id = ?"
BEAT = "SELECT at FROM beat"


def read(seconds: float, pause: float, address: str, how: str) -> tuple[int, list[float]]:
    """Read one member for so long. Returns the number of reads, and ages in ms of some rows.

    pause: seconds after each read. how: the request, `QUERY` or `READ`.
    """
    ages = []
    count = 0
    end = time.monotonic() + seconds

    with RawClient(address, "bench" if how == "QUERY" else None) as client:
        while time.monotonic() < end:
            count += 1
            is_beat = pause > 0 or count % 20 == 0
            sql, values = (BEAT, ()) if is_beat else (SELECT, (count % ROWS + 1,))
            if how == "QUERY":
                message = encode(Request.QUERY_SQL, 0, sql, values)
            else:
                message = encode(Request.READ, FOREVER, 0, "bench", sql, values)
            client.socket.sendall(message)
            found: list[Any] = []
            client.read_part(found)
            if sql is BEAT:
                ages.append((time.monotonic() - found[0][0]) * 1000)
            if pause:
                time.sleep(pause)
    return count, ages


def measure(
    cluster: LocalCluster,
    readers: Sequence[tuple[str, str]],
    seconds: float,
    writes: bool,
    pause: float,
) -> dict[str, float]:
    """Read by processes of their own, `(address, request)` each, while this one may write."""
    clocks = member_clocks(cluster)
    words = [sys.executable, __file__, "--read", str(seconds), str(pause)]
    run = partial(subprocess.run, stdout=subprocess.PIPE, check=True)

    used = sum(time.clock_gettime(clock) for clock in clocks)
    transactions = 0
    begun = time.monotonic()
    with (
        closing(dqlite_dbapi.connect(cluster.addresses, "bench", autocommit=True)) as connection,
        ThreadPoolExecutor() as pool,
    ):
        started = [pool.submit(run, [*words, address, how]) for address, how in readers]
        # Rows age when nobody writes, so the writer goes on until the last reader has ended.
        while time.monotonic() < begun + seconds or not all(each.done() for each in started):
            if writes:
                connection.execute("UPDATE beat SET at = ?", (time.monotonic(),))
                transactions += 1
            else:
                time.sleep(0.01)

    writing = time.monotonic() - begun
    answers = [json.loads(each.result().stdout) for each in started]
    used = sum(time.clock_gettime(clock) for clock in clocks) - used
    reads = sum(count for count, _ in answers)
    if not writes:
        return {"reads a second": reads / seconds, "member CPU, us": used / max(reads, 1) * 1e6}

    ages = sorted(age for _, found in answers for age in found) or [0.0]
    return {
        "reads a second": reads / seconds,
        "member CPU, us": used / max(reads, 1) * 1e6,
        "writes a second": transactions / writing,
        "age, ms": statistics.median(ages),
        "99 %": ages[int(len(ages) * 0.99)],
    }


def wait_level(cluster: LocalCluster) -> None:
    """Wait until all members have the whole log, and have had time to store it."""
    with dqlite_dbapi.Client(cluster.addresses) as client:
        while len({client.inspect(address).entries for address in cluster.addresses}) > 1:
            time.sleep(0.1)
    time.sleep(5)


def one_select(cluster: LocalCluster) -> dict[str, float]:
    """Milliseconds for one SELECT by key: of each way, the median of many."""
    options = dqlite_dbapi.parse_options(cluster.addresses, "bench")

    def median(call: Callable[[], object], times: int) -> float:
        taken = []
        for _ in range(times):
            begun = time.perf_counter()
            call()
            taken.append((time.perf_counter() - begun) * 1000)
        return statistics.median(taken)

    def by_copy() -> None:
        with snapshot(options, address=cluster.addresses[0]) as copy:
            copy.execute(SELECT, (7,)).fetchall()

    with (
        closing(dqlite_dbapi.connect(options)) as connection,
        snapshot(options) as local,
    ):
        return {
            "stale": median(
                lambda: connection.execute(SELECT, (7,), consistency="stale").fetchall(), 2000
            ),
            "leader": median(lambda: connection.execute(SELECT, (7,)).fetchall(), 2000),
            "a new copy of the database": median(by_copy, 5),
            "sqlite3, local": median(lambda: local.execute(SELECT, (7,)).fetchall(), 2000),
        }


@click.command()
@click.option("--seconds", default=4.0, show_default=True, help="For each measurement.")
@click.option("--read", "is_reader", is_flag=True, hidden=True)
@click.argument("reader", nargs=-1)
def main(seconds: float, is_reader: bool, reader: tuple[str, ...]) -> None:
    """Start three members with a database of 50 MB, and read them."""
    if is_reader:
        click.echo(json.dumps(read(float(reader[0]), float(reader[1]), *reader[2:])))
        return

    with LocalCluster(3) as cluster:
        with closing(dqlite_dbapi.connect(cluster.addresses, "bench")) as connection:
            connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, pad BLOB)")
            connection.execute("CREATE TABLE beat (at REAL)")
            connection.execute("INSERT INTO beat VALUES (0)")
            connection.commit()
            for first in range(0, ROWS, 5000):
                rows = [(os.urandom(ROW_BYTES),) for _ in range(first, first + 5000)]
                connection.executemany("INSERT INTO t (pad) VALUES (?)", rows)
                connection.commit()
        wait_level(cluster)

        leader = cluster.addresses[cluster.leader_index()]
        others = [address for address in cluster.addresses if address != leader]
        cases: dict[str, list[tuple[str, str]]] = {
            "nobody reads": [],
            "QUERY at the leader": [(leader, "QUERY")],
            "READ, one follower": [(others[0], "READ")],
            "READ, two followers": [(each, "READ") for each in others],
            "READ, all three": [(each, "READ") for each in (*others, leader)],
        }

        for load, pause in (("", 0), (", with writes", 0), (", with writes and pauses", 0.004)):
            for name, readers in cases.items():
                found = measure(cluster, readers, seconds, load != "", pause)
                told = ", ".join(f"{what} {value:.1f}" for what, value in found.items())
                click.echo(f"{name}{load}: {told}")

        for name, value in one_select(cluster).items():
            click.echo(f"one SELECT by key, {name}: {value:.3f} ms")


if __name__ == "__main__":
    main()
