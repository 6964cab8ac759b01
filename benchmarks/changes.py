"""`python -m benchmarks.changes`: `wait_for_change` beside PostgreSQL's LISTEN, and its cost.

Both systems have three copies on disk, TLS and logins. The waiters share one asyncio process.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import secrets
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, closing, contextmanager
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from statistics import median
from typing import Any
from unittest.mock import patch

import psycopg

import dqlite_dbapi
from benchmarks import postgres
from benchmarks.emulation import LOCAL, Emulation
from benchmarks.worlds import PATIENT, member_clocks
from dqlite_dbapi import aio
from dqlite_node import LocalCluster

OURS = "wait_for_change"
THEIRS = "LISTEN"
Login = dict[str, Any]


async def _wake_ups(system: str, login: Login) -> AsyncIterator[None]:
    """Yield once when the waiter is ready, and then for each change of `jobs`."""
    if system == THEIRS:
        listener = await psycopg.AsyncConnection.connect(**login, autocommit=True)
        await listener.execute("LISTEN jobs")
        yield
        async for _ in listener.notifies():
            yield
    else:
        db = await aio.connect(**login)
        version = 0
        while True:
            version = await db.wait_for_change("jobs", after=version)
            yield


def _run_waiters(system: str, login: Login, count: int, pipe: Pipe) -> None:
    times: list[float] = []

    async def wait() -> None:
        async for _ in _wake_ups(system, login):
            times.append(time.monotonic())
            if len(times) == count:
                pipe.send(times)
                times.clear()

    async def wait_all() -> None:
        await asyncio.gather(*(wait() for _ in range(count)))

    asyncio.run(wait_all())


@contextmanager
def _waiters(system: str, login: Login, count: int) -> Iterator[Pipe]:
    """Run waiters. After each commit, the pipe gives the times at which they woke."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_run_waiters, args=(system, login, count, theirs))
    process.start()
    theirs.close()
    try:
        ours.recv()
        yield ours
    finally:
        process.kill()
        process.join()


def _latency(writers: dict[str, Any], logins: dict[str, Login], count: int, commits: int) -> None:
    delays: dict[str, list[list[float]]] = {system: [] for system in writers}
    durations: dict[str, list[float]] = {system: [] for system in writers}

    with ExitStack() as stack:
        pipes = {each: stack.enter_context(_waiters(each, logins[each], count)) for each in writers}
        for _ in range(commits):
            for system, writer in writers.items():
                time.sleep(0.02)
                writer.execute("INSERT INTO jobs VALUES (1)")
                if system == THEIRS:
                    writer.execute("NOTIFY jobs")
                start = time.monotonic()
                writer.commit()
                durations[system].append(1000 * (time.monotonic() - start))
                delays[system].append([1000 * (each - start) for each in pipes[system].recv()])

    for system, rounds in delays.items():
        first, middle, last = (median(map(pick, rounds)) for pick in (min, median, max))
        print(
            f"{count} x {system}: the first wakes after {first:.2f} ms, the median {middle:.2f},"
            f" the last {last:.2f}; the COMMIT takes {median(durations[system]):.2f}"
        )


def _cost(writer: Any, cluster: LocalCluster) -> float:
    """Return the members' processor time for a commit to another table, in microseconds."""
    clocks = member_clocks(cluster)
    commits = 0
    end = time.monotonic() + 1.6  # two WAITs each
    before = sum(map(time.clock_gettime, clocks))
    while time.monotonic() < end:
        writer.execute("INSERT INTO other VALUES (1)")
        writer.commit()
        commits += 1
    return 1e6 * (sum(map(time.clock_gettime, clocks)) - before) / commits


def main() -> None:
    """Print the medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commits", type=int, default=150, help="for each time to wake up")
    parser.add_argument("--rounds", type=int, default=9, help="for the cost of waiters")
    given = parser.parse_args()
    secret = secrets.token_hex(32)

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        stack.enter_context(patch.dict(postgres.SETTINGS, max_connections="120"))

        (folder / "postgres").mkdir()
        emulation = Emulation(folder / "postgres", stack, LOCAL)
        theirs = postgres.Postgres(emulation, stack, secured=True)
        url = f"postgresql://postgres:{theirs.password}@{theirs.address}?sslmode=require"

        cluster = LocalCluster(3, directory=folder / "dqlite", secret=secret, **PATIENT)
        stack.enter_context(cluster)

        logins: dict[str, Login] = {
            OURS: {"target": cluster.addresses, "database": "bench", "secret": secret},
            THEIRS: {"conninfo": url},
        }
        writers: dict[str, Any] = {
            OURS: stack.enter_context(closing(dqlite_dbapi.connect(**logins[OURS]))),
            THEIRS: stack.enter_context(psycopg.connect(**logins[THEIRS])),
        }

        for writer in writers.values():
            for table in ("jobs", "other"):
                writer.execute(f"CREATE TABLE {table} (n INTEGER)")
            writer.commit()

        for count in (1, 100):
            _latency(writers, logins, count, given.commits)

        alone = []
        ratios = []
        for _ in range(given.rounds):
            alone.append(_cost(writers[OURS], cluster))
            with _waiters(OURS, logins[OURS], 200):
                ratios.append(_cost(writers[OURS], cluster) / alone[-1] - 1)
        print(
            f"a commit takes the members {median(alone):.0f} us; with 200 waiters on another table"
            f" {median(ratios):+.1%} ({min(ratios):+.1%} to {max(ratios):+.1%})"
        )


if __name__ == "__main__":
    main()
