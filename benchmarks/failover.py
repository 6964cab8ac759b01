"""`python benchmarks/failover.py`: failovers of an open and a secured cluster under many clients.

When the leader is killed or frozen, each connection runs a SELECT, and a writer in a process of its
own inserts a row. The two clusters take turns, so that a change of the machine's speed meets both.
"""

from __future__ import annotations

import logging
import multiprocessing
import secrets
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from typing import Any, NamedTuple

import click

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import dqlite_dbapi
from benchmarks import page
from dqlite_node import LocalCluster

KINDS = OPEN, SECURED = "open", "secured"
KILLED = "killed"
FROZEN = "frozen"
MAX_LOGINS = 1.2  #: for each connection, on average
MAX_PAUSE = 1.3  #: of the writer after a kill, as a multiple of that on an open cluster
SETTLE = 0.3  #: seconds for the members to connect to one that has returned

Database = dqlite_dbapi.Connection[Any]


class Report(NamedTuple):
    """What a process has seen. `logins`: its connects to living members. `end`: monotonic time."""

    failed: int
    logins: int
    end: float


class Failover(NamedTuple):
    """One fault. `logins`: for each reader's connection. Times are seconds since the fault."""

    failed: int
    logins: float
    pause: float
    last_read: float


Results = dict[tuple[str, str], list[Failover]]  #: by fault and kind


def read(db: Database) -> bool:
    """Return whether a SELECT succeeds."""
    try:
        return db.execute("SELECT 1").fetchall() == [(1,)]
    except dqlite_dbapi.Error:
        return False


def write(db: Database) -> bool:
    """Commit a row; an error ends the benchmark."""
    dqlite_dbapi.run_transaction(db, lambda each: each.execute("INSERT INTO t VALUES (1)"))
    return True


def serve(pipe: Pipe, work: Callable[[Database], bool], count: int, login: dict[str, Any]) -> None:
    """Run `work` on `count` connections at once, whenever `pipe` names the failed member."""
    reached: list[Any] = []
    sys.addaudithook(lambda event, given: event == "socket.connect" and reached.append(given[1]))
    with ThreadPoolExecutor(count) as threads:
        connections = list(threads.map(lambda _: dqlite_dbapi.connect(**login), range(count)))
        while True:
            dead = pipe.recv()
            reached.clear()
            failed = count - sum(threads.map(work, connections))
            logins = sum(f"{host}:{port}" != dead for host, port in reached)
            pipe.send(Report(failed, logins, time.monotonic()))


@contextmanager
def clients_of(kind: str, processes: int, count: int) -> Iterator[Callable[[str], Failover]]:
    """Start a cluster and its clients, and yield a function that measures one fault."""
    member: dict[str, Any] = {"secret": secrets.token_hex(32)} if kind == SECURED else {}
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["click", "scramp", "ssl", "dqlite_node", "benchmarks.page"])

    with LocalCluster(3, **member) as cluster, ExitStack() as stack:
        login: dict[str, Any] = {"target": cluster.addresses, "connect_timeout": 120}
        if kind == SECURED:
            with dqlite_dbapi.Client(cluster.addresses, **member) as client:
                login |= {"user": "bench", "password": client.add_user("bench", databases=["main"])}
        with closing(dqlite_dbapi.connect(**login)) as db:
            db.executescript("CREATE TABLE t (a)")

        pipes = []
        for work in [(write, 1), *[(read, count)] * processes]:
            ours, theirs = context.Pipe()
            process = context.Process(target=serve, args=(theirs, *work, login))
            process.start()
            theirs.close()
            pipes.append(stack.enter_context(ours))
            stack.callback(process.kill)

        ask(pipes, "")
        yield partial(fail_over, cluster, pipes, processes * count)


def ask(pipes: list[Pipe], dead: str) -> list[Report]:
    """Let all processes do their work."""
    for pipe in pipes:
        pipe.send(dead)
    return [pipe.recv() for pipe in pipes]


def fail_over(cluster: LocalCluster, pipes: list[Pipe], connections: int, fault: str) -> Failover:
    """Kill or freeze the leader, and bring it back afterwards."""
    ask(pipes, "")  # the leader may have changed when the last one returned
    leader = cluster.leader_index()

    began = time.monotonic()
    (cluster.kill if fault == KILLED else cluster.pause)(leader)
    writer, *readers = ask(pipes, cluster.addresses[leader])

    cluster.heal(60)
    time.sleep(SETTLE)
    failed, logins, ends = zip(*readers, strict=True)
    return Failover(sum(failed), sum(logins) / connections, writer.end - began, max(ends) - began)


def measure(kills: int, freezes: int, processes: int, count: int) -> Results:
    """Kill the leaders of both clusters in turns; then freeze those of the secured one."""
    found: Results = defaultdict(list)
    with ExitStack() as stack:
        run = {kind: stack.enter_context(clients_of(kind, processes, count)) for kind in KINDS}
        faults = [(KILLED, each) for each in KINDS] * kills + [(FROZEN, SECURED)] * freezes
        for fault, kind in faults:
            found[fault, kind].append(run[kind](fault))
    return found


def summary(runs: list[Failover]) -> Failover:
    """Return the sum of the failed reads, the mean of the logins, and the medians of the times."""
    failed, logins, *times = zip(*runs, strict=True)
    return Failover(sum(failed), statistics.mean(logins), *map(statistics.median, times))


@click.command()
@click.option("--kills", type=click.IntRange(1), default=20, show_default=True)
@click.option("--freezes", type=click.IntRange(0), default=5, show_default=True)
@click.option("--processes", type=click.IntRange(1), default=4, show_default=True)
@click.option("--connections", type=click.IntRange(1), default=50, help="Of each process: 50.")
def main(kills: int, freezes: int, processes: int, connections: int) -> None:
    """Print a table; the exit status is 1 if a read fails, or logins or pause miss their goal."""
    logging.getLogger("dqlite_node").setLevel(logging.ERROR)  # members warn of each fault
    results = measure(kills, freezes, processes, connections)
    found = {key: summary(runs) for key, runs in results.items()}

    heads = "leaders", "cluster", "failed reads", "logins each", "writer's pause, s", "last read, s"
    rows = [
        [f"{len(results[fault, kind])} {fault}", kind, str(failed), *map("{:.2f}".format, rest)]
        for (fault, kind), (failed, *rest) in found.items()
    ]
    ratio = found[KILLED, SECURED].pause / found[KILLED, OPEN].pause
    click.echo(page.table(heads, rows))
    click.echo(f"\nThe writer's pause after a kill, secured / open: {ratio:.2f}")

    has_missed = any(each.failed or each.logins > MAX_LOGINS for each in found.values())
    sys.exit(has_missed or ratio > MAX_PAUSE)


if __name__ == "__main__":
    main()
