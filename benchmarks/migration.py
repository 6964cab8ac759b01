"""`python benchmarks/migration.py MEGABYTES`: migrate a large table, beside a SQLite file.

Alembic adds an index, fills a column, rebuilds the table and runs VACUUM, with a URL without
options. Meanwhile a client writes to another database. At the end `restore --at` goes back to the
moment before. The disk needs some 20 times the size of the table. Exit status 1 if the leader has
changed, a write has failed, or rows differ.
"""

from __future__ import annotations

import hashlib
import io
import logging
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from datetime import datetime
from pathlib import Path
from typing import Any

import click
from alembic import command

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import dqlite_dbapi
from dqlite_node import LocalCluster, Node
from dqlite_node.pytest_plugin import url_of
from tests.support.migrations import Migrations
from tests.support.processes import peak_memory, wait_until_idle

ROW_BYTES = 1000
BATCH = 50_000
TABLE = "CREATE TABLE note (id INTEGER PRIMARY KEY, author TEXT, body TEXT)"
FILL = f"""
WITH RECURSIVE n(i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n LIMIT ?)
INSERT INTO note SELECT i, hex(randomblob(20)), hex(randomblob({ROW_BYTES // 2 - 50})) FROM n"""
STEPS = {
    "index": 'op.create_index("by_author", "note", ["author"])',
    "backfill": """
        op.add_column("note", sa.Column("length", sa.Integer))
        op.execute("UPDATE note SET length = length(body)")""",
    "rebuild": """
        with op.batch_alter_table("note", recreate="always") as batch:
            batch.alter_column("length", nullable=False)""",
    "VACUUM": """
        with op.get_context().autocommit_block():
            op.execute("VACUUM")""",
}


class Bystander(threading.Thread):
    """Writes to another database 50 times a second, and notes its longest wait."""

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(daemon=True)
        self.longest = 0.0  #: seconds
        self.mishaps: list[str] = []  #: errors, and changes of the leader
        self.stopping = threading.Event()
        self._connection = dqlite_dbapi.connect(
            addresses, "other", autocommit=True, events=self._hear
        )
        self._connection.execute("CREATE TABLE beat (at)")

    def _hear(self, event: dqlite_dbapi.Event) -> None:
        if event.kind != "connect":
            self.mishaps.append(event.detail)

    def run(self) -> None:
        """Write until `stopping` is set."""
        with closing(self._connection):
            while not self.stopping.wait(0.02):
                began = time.monotonic()
                try:
                    self._connection.execute("INSERT INTO beat VALUES (?)", (began,))
                except dqlite_dbapi.Error as error:
                    self.mishaps.append(str(error))
                self.longest = max(self.longest, time.monotonic() - began)


@contextmanager
def limited(megabytes: int, number: int) -> Iterator[tuple[str, ...]]:
    """Yield a `launcher` that puts a member into a control group with so much memory."""
    root = Path("/sys/fs/cgroup")
    is_unified = (root / "cgroup.controllers").exists()
    group = Path(tempfile.mkdtemp(f"-{number}", "dqlite-", root if is_unified else root / "memory"))
    try:
        limit = group / ("memory.max" if is_unified else "memory.limit_in_bytes")
        limit.write_text(str(megabytes << 20))
        yield ("sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh")
    finally:
        while (group / "cgroup.procs").read_text():
            time.sleep(0.1)
        group.rmdir()


def fill(connection: Any, rows: int) -> None:
    """Make the table."""
    connection.execute(TABLE)
    for first in range(0, rows, BATCH):
        connection.execute(FILL, (first, min(BATCH, rows - first)))
        connection.commit()


def digest(connection: Any, columns: str = "*") -> str:
    """Return a checksum of all rows."""
    found = hashlib.sha256()
    for row in connection.execute(f"SELECT {columns} FROM note ORDER BY id"):
        found.update(repr(row).encode())
    return found.hexdigest()


def migrate(folder: Path, url: str) -> Iterator[float]:
    """Run `alembic upgrade head` for one step after the other; yield the seconds of each."""
    folder.mkdir()
    with redirect_stdout(io.StringIO()):
        migrations = Migrations(folder, url)
    for step in STEPS.values():
        migrations.add(step)
        began = time.monotonic()
        command.upgrade(migrations.config, "head")
        yield time.monotonic() - began


def on_a_file(folder: Path, rows: int) -> list[float]:
    """Return the seconds of the steps with Python's own SQLite."""
    path = folder / "plain.db"
    with closing(sqlite3.connect(path)) as connection:
        fill(connection, rows)
    seconds = list(migrate(folder / "plain", f"sqlite:///{path}"))
    path.unlink()
    return seconds


def on_members(folder: Path, cluster: LocalCluster, rows: int, plain: list[float]) -> bool:
    """Print the figures of the cluster, and return whether all went well."""
    url = url_of(cluster.addresses, "app")
    pids = [m.pid for m in cluster.members]
    with closing(dqlite_dbapi.connect(url)) as connection:
        fill(connection, rows)
        before = digest(connection)

    wait_until_idle(pids)
    moment = datetime.now().astimezone().isoformat()
    leader = cluster.wait_leader()
    bystander = Bystander(cluster.addresses)
    bystander.start()

    click.echo("step       SQLite   members  ratio   longest wait   peak memory in MB")
    steps = zip(STEPS, plain, migrate(folder / "members", url), strict=True)
    for name, alone, seconds in steps:
        wait, bystander.longest = bystander.longest, 0.0
        peaks = " ".join(str(peak_memory(pid)) for pid in pids)
        times = f"{alone:7.1f} s {seconds:7.1f} s {seconds / alone:6.1f} {wait:12.2f} s"
        click.echo(f"{name:8}{times}   {peaks}")

    with closing(dqlite_dbapi.connect(url)) as connection:
        is_kept = digest(connection, "id, author, body") == before
    bystander.stopping.set()
    bystander.join()

    is_calm = cluster.wait_leader() == leader and not bystander.mishaps
    click.echo(f"same leader, and no write of the other client failed: {is_calm}")
    click.echo("".join(f"  {each}\n" for each in bystander.mishaps), nl=False)
    click.echo(f"the migration has kept all rows: {is_kept}")
    return goes_back(url, moment, folder / "before.db", before) and is_calm and is_kept


def goes_back(url: str, moment: str, path: Path, expected: str) -> bool:
    """Restore the database of a moment into a file. Returns whether its checksum is `expected`."""
    began = time.monotonic()
    restore = [sys.executable, "-m", "dqlite_dbapi", "restore", url, str(path), "--at", moment]
    if subprocess.run(restore, check=False).returncode:
        return False

    seconds = time.monotonic() - began
    with closing(sqlite3.connect(path)) as connection:
        is_same = digest(connection) == expected
    click.echo(f"restore --at, {seconds:.1f} s, has all rows as they were: {is_same}")
    return is_same


@click.command(help=__doc__)
@click.argument("megabytes", type=click.IntRange(1))
@click.option("--memory", type=click.IntRange(1), help="Limit each member to so many MB, as root.")
@click.option("--folder", type=click.Path(exists=True, file_okay=False), help="For all files.")
def main(megabytes: int, memory: int | None, folder: str | None) -> None:
    """Run both sides."""
    logging.basicConfig(format="%(message)s")
    logging.getLogger("alembic.runtime.migration.dqlite").setLevel(logging.INFO)
    rows = megabytes * 10**6 // ROW_BYTES

    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        plain = on_a_file(place, rows)

        cluster = LocalCluster(3, directory=place)
        for number, member in enumerate(cluster.members if memory else ()):
            launcher = stack.enter_context(limited(memory or 0, number))
            cluster.members[number] = Node(
                member.address, member.data_dir, member.id, launcher=launcher, restart=0
            )

        is_fine = on_members(place, stack.enter_context(cluster), rows, plain)
    sys.exit(not is_fine)


if __name__ == "__main__":
    main()
