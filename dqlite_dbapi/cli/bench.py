"""`dqlite-py bench`: a hidden command, kept for scripts that were written for the first release."""

from __future__ import annotations

import secrets
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import chain

import click

from dqlite_dbapi import Options, connect
from dqlite_dbapi.cli.url_argument import UrlCommand, url_argument


def _measure(jobs: Sequence[Callable[[], object]], count: int) -> tuple[str, str, str]:
    """Call each job `count` times in its own thread; return median, 95th percentile and rate."""

    def durations(job: Callable[[], object]) -> list[float]:
        milliseconds = []
        for _ in range(count):
            before = time.perf_counter()
            job()
            milliseconds.append((time.perf_counter() - before) * 1000)
        return milliseconds

    started = time.perf_counter()
    with ThreadPoolExecutor(len(jobs)) as pool:
        times = sorted(chain.from_iterable(pool.map(durations, jobs)))

    rate = len(times) / (time.perf_counter() - started)
    return f"{statistics.median(times):.3f}", f"{times[int(len(times) * 0.95)]:.3f}", f"{rate:.0f}"


@click.command(cls=UrlCommand, hidden=True)
@url_argument
@click.option("--count", type=click.IntRange(1), default=200, help="Calls per connection.")
@click.option("--connections", type=click.IntRange(1), default=4, help="Parallel connections.")
def bench(url: Options, count: int, connections: int) -> None:
    """Measure the time to connect, to run SELECT 1, and to insert a row.

    The rows have 100 bytes. They go into a new table, which is dropped at the end.
    """
    from rich.console import Console
    from rich.table import Table

    table = Table("", "median ms", "95 % below ms", "calls/s")
    name = f"dqlite_bench_{secrets.token_hex(8)}"
    insert = f"INSERT INTO {name} (value) VALUES (?)"  # noqa: S608 - our own name

    with ExitStack() as stack:
        clients = [
            stack.enter_context(closing(connect(url, autocommit=True))) for _ in range(connections)
        ]
        clients[0].execute(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, value TEXT)")
        stack.callback(clients[0].execute, f"DROP TABLE IF EXISTS {name}")

        reads = [partial(lambda db: db.execute("SELECT 1").fetchone(), each) for each in clients]
        writes = [partial(each.execute, insert, ("x" * 100,)) for each in clients]
        table.add_row("connect", *_measure([lambda: connect(url).close()], max(count // 10, 1)))
        for threads, suffix in ((1, ""), (connections, f", {connections} connections")):
            table.add_row(f"SELECT 1{suffix}", *_measure(reads[:threads], count))
            table.add_row(f"INSERT{suffix}", *_measure(writes[:threads], count))

    Console(width=None if Console().is_terminal else 160).print(table)
