"""`python -m benchmarks.restores FOLDER`: a restore into three secured members, beside pg_restore.

Both sides get the same number of like rows, and are timed until the client is done. Bytes are those
that all three servers have written when their checkpoints are over.
"""

from __future__ import annotations

import os
import re
import resource
import secrets
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import click

import dqlite_dbapi
from benchmarks.contestants import BUILT, postgres_programs
from benchmarks.emulation import LOCAL, Emulation
from benchmarks.postgres import Postgres
from benchmarks.processes import with_descendants
from dqlite_dbapi.snapshot import restore
from dqlite_node import LocalCluster


class Shape(NamedTuple):
    """A table `t`. In `values`, `n` counts the rows, and `{}` is a random text of 32 characters."""

    rows_per_megabyte: int
    table: str
    values: str
    indexes: str


_NOTE = "{0} || {0} || {0}"
SHAPES = {
    "indexes": Shape(
        3000,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b TEXT, c TEXT, note TEXT)",
        f"n, {{0}}, {{0}}, {{0}}, {_NOTE}",
        "".join(f"CREATE INDEX by_{each} ON t ({each});" for each in "abc"),
    ),
    "uuid": Shape(
        5300,
        "CREATE TABLE t (id {key} PRIMARY KEY, n INTEGER, note TEXT)",
        f"{{1}}, n, {_NOTE}",
        "",
    ),
}


def make_file(path: Path, shape: Shape, rows: int) -> None:
    """Write the SQLite file."""
    values = shape.values.format(*["lower(hex(randomblob(16)))"] * 2)
    with closing(sqlite3.connect(path)) as file:
        file.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA cache_size = -1000000;"
            f"{shape.table.format(key='CHAR(32)')};"
            f"WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {rows})"
            f" INSERT INTO t SELECT {values} FROM s; {shape.indexes}"
        )


@contextmanager
def postgres() -> Iterator[Postgres]:
    """Run a secured primary with two standbys."""
    BUILT.mkdir(exist_ok=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()), "postgres")
        folder.mkdir()
        yield Postgres(Emulation(folder, stack, LOCAL), stack, secured=True)


def run_client(server: Postgres, program: str, *words: str | Path) -> None:
    """Run one of PostgreSQL's programs."""
    programs, environment = postgres_programs()
    subprocess.run(
        [programs / program, f"--dbname=postgresql://postgres@{server.address}/postgres", *words],
        env={**os.environ, **environment, **server.login},
        stdout=subprocess.DEVNULL,
        check=True,
    )


def make_dump(path: Path, shape: Shape, rows: int) -> None:
    """Write PostgreSQL's dump, without compression."""
    values = shape.values.format("md5(random()::text)", "gen_random_uuid()")
    fill = f"INSERT INTO t SELECT {values} FROM generate_series(1, {rows}) AS n"
    with postgres() as server:
        script = f"{shape.table.format(key='UUID')}; {fill}; {shape.indexes}"
        run_client(server, "psql", "--command", script)
        run_client(server, "pg_dump", "--format=custom", "--compress=0", "--file", path)


def figure(pid: int, file: str, name: str) -> int:
    """Return a number that /proc has about a process."""
    text = Path(f"/proc/{pid}/{file}").read_text(encoding="ascii")
    return int(re.findall(rf"^{name}:\s*(\d+)", text, re.MULTILINE)[0])


def written(pids: Sequence[int]) -> float:
    """Return the megabytes that processes have written, once they write no more."""
    before = -1e9
    while True:
        now = sum(figure(pid, "io", "write_bytes") for pid in with_descendants(pids)) / 1e6
        if now - before < 1:
            return now
        before = now
        time.sleep(3)


def measure_members(file: Path) -> str:
    """Restore beside a writer, whose longest wait is the time of the last step."""
    secret = secrets.token_hex(32)
    with LocalCluster(3, secret=secret) as cluster, ThreadPoolExecutor(1) as pool:
        pids = [member.pid for member in cluster.members if member.pid]
        target = dqlite_dbapi.parse_options(cluster.addresses, "app", secret=secret)
        before = written(pids)
        sent: list[float] = []
        waits = []
        with closing(
            dqlite_dbapi.connect(target, autocommit=True, busy_timeout=600, timeout=600)
        ) as writer:
            began = time.monotonic()
            restoring = pool.submit(
                restore, target, file, progress=lambda *_: sent.append(time.monotonic())
            )
            while not restoring.done():
                asked = time.monotonic()
                writer.execute("PRAGMA user_version = 1")
                waits.append(time.monotonic() - asked)
                time.sleep(0.03)
            restoring.result()
            ended = time.monotonic()
        size = written(pids) - before
        peaks = sorted(figure(pid, "status", "VmHWM") // 1000 for pid in pids)
    return (
        f"{ended - began:.1f} s (count and copy {sent[0] - began:.1f},"
        f" send {sent[-1] - sent[0]:.1f}, check {ended - sent[-1] - max(waits):.1f},"
        f" commit {max(waits):.1f}), {size:.0f} MB written,"
        f" members' peaks {peaks} MB, client's {resource.getrusage(0).ru_maxrss // 1000} MB"
    )


def measure_postgres(dump: Path) -> str:
    """Restore with pg_restore's defaults."""
    with postgres() as server:
        before, began = written(server.pids), time.monotonic()
        run_client(server, "pg_restore", dump)
        seconds = time.monotonic() - began
        server.settle()
        return f"{seconds:.1f} s, {written(server.pids) - before:.0f} MB written"


@click.command(help=__doc__)
@click.argument("folder", type=click.Path(file_okay=False, exists=True, path_type=Path))
@click.option("--megabytes", default=100, help="The size of the SQLite file.")
@click.option("--shape", "names", type=click.Choice([*SHAPES]), multiple=True, default=[*SHAPES])
@click.option("--prepare", is_flag=True, help="Only write the sources, which takes much memory.")
def main(folder: Path, megabytes: int, names: Sequence[str], prepare: bool) -> None:
    """Measure each shape."""
    for name in names:
        shape = SHAPES[name]
        file, dump = (folder / f"{name}-{megabytes}.{ending}" for ending in ("db", "dump"))
        for path, make in ((file, make_file), (dump, make_dump)):
            if not path.exists():
                make(path, shape, megabytes * shape.rows_per_megabyte)
        if not prepare:
            click.echo(f"{name}, {file.stat().st_size / 1e6:.0f} MB: {measure_members(file)}")
            click.echo(f"{name}, pg_restore: {measure_postgres(dump)}")


if __name__ == "__main__":
    main()
