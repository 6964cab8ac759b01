"""Three members with far more data than memory, beside a small writer; see README.md.

It loads a table, scans it, restarts all members, adds a fourth, makes a backup, and compares all
files. The exit status is 1 if a goal is missed.
"""

from __future__ import annotations

import argparse
import hashlib
import logging
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.retry import run_transaction
from dqlite_dbapi.snapshot import dump
from dqlite_node import Node
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.local_cluster import reserve_port
from dqlite_node.process.memory_budget import MAX_OVERHEAD
from tests.support.crashes import crashes
from tests.support.waiting import wait_until

MB = 10**6
ROW, BATCH = 1000, 4000  #: bytes of a row's value; rows in a transaction
FIRST_READ = 5.0  #: seconds from the start of all members
PATIENCE = 1800.0
LOAD = (
    "WITH RECURSIVE n(x) AS (SELECT ? UNION ALL SELECT x + 1 FROM n LIMIT ?)"
    " INSERT INTO t SELECT x, randomblob(?) FROM n"
)
ONE_ROW = "SELECT length(value) FROM t WHERE id = ?"
#: With length(), SQLite would not read the values.
SCAN = "SELECT count(*), sum(id), sum(unicode(hex(substr(value, -1)))) FROM t"


@contextmanager
def limited(parent: Path | None, name: str, size: int) -> Iterator[list[str]]:
    """Give the launcher of a member that may have `size` bytes.

    With `parent`, it gets a control group of its own below that one, else RLIMIT_DATA.
    """
    if parent is None:
        yield ["prlimit", f"--data={size}"]
        return
    group = parent / name
    group.mkdir()
    try:
        is_version_2 = (group / "memory.max").exists()
        limit, swap = ("max", "swap.max") if is_version_2 else ("limit_in_bytes", "swappiness")
        (group / f"memory.{limit}").write_text(str(size))
        if (group / f"memory.{swap}").exists():
            (group / f"memory.{swap}").write_text("0")
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


class Writer(threading.Thread):
    """Adds a row to another database twenty times a second."""

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(daemon=True)
        self._addresses = addresses
        self.ends = threading.Event()
        self.count = 0
        self.longest = 0.0  #: seconds, of one transaction
        self.error: Error | None = None

    def run(self) -> None:
        try:
            with closing(connect(self._addresses, "small", timeout=60)) as db:
                run_transaction(db, lambda db: db.execute("CREATE TABLE t (n)"))
                while not self.ends.wait(0.05):
                    begun = time.monotonic()
                    run_transaction(db, self._add)
                    self.longest = max(self.longest, time.monotonic() - begun)
                    self.count += 1
        except Error as error:
            self.error = error

    def _add(self, db) -> None:
        db.execute("INSERT INTO t VALUES (?)", (self.count,))


class Trial:
    """The steps, in the order of their definitions."""

    def __init__(self, members: list[Node], rows: int, folder: Path) -> None:
        self.members, self.rows, self.folder = members, rows, folder
        self.addresses = [member.address for member in members[:3]]
        self.writer = Writer(self.addresses)
        self.peaks = [0] * len(members)
        self.caches: dict[str, int] = {}
        self.misses: list[str] = []
        self.sums = (0, 0, 0)

    def check(self, holds: bool, miss: str) -> None:
        if not holds:
            self.misses.append(miss)

    def note_peaks(self) -> None:
        for number, member in enumerate(self.members):
            if member.pid is not None:
                status = Path(f"/proc/{member.pid}/status").read_text()
                peak = int(status.partition("VmHWM:")[2].split()[0]) * 1024
                self.peaks[number] = max(self.peaks[number], peak)

    def _start(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Node.start, self.members[:3]))

    def start(self) -> None:
        self._start()
        for member in self.members[:3]:
            member.wait_ready(120)
        with Client(self.addresses) as client:
            wait_until(lambda: client.health(5).voters_reachable == 3, 120)
        self.writer.start()

    def load(self) -> None:
        with closing(connect(self.addresses, "large", timeout=60)) as db:
            table = "CREATE TABLE t (id INTEGER PRIMARY KEY, value)"
            run_transaction(db, lambda db: db.execute(table))
            for first in range(0, self.rows, BATCH):
                values = (first, min(BATCH, self.rows - first), ROW)
                run_transaction(db, lambda db, values=values: db.execute(LOAD, values))

    def scan(self) -> None:
        with closing(connect(self.addresses, "large", timeout=PATIENCE)) as db:
            self.sums = db.execute(SCAN).fetchone()
        expected = (self.rows, self.rows * (self.rows - 1) // 2)
        self.check(self.sums[:2] == expected, f"the scan gives {self.sums[:2]}, not {expected}")

    def restart(self) -> str:
        for member in self.members[:3]:
            member.kill()
        begun = time.monotonic()
        self._start()
        with closing(connect(self.addresses, "large", timeout=120)) as db:
            found = db.execute(ONE_ROW, (self.rows - 1,)).fetchall()
        seconds = time.monotonic() - begun
        self.check(found == [(ROW,)], f"after the restart the last row is {found}")
        self.check(seconds <= FIRST_READ, f"the first read came after {seconds:.1f} s")
        return f"first read after {seconds:.1f} s"

    def join(self) -> None:
        self.members[3].start()
        self.members[3].wait_ready(PATIENCE)
        self.members[3].wait_caught_up(PATIENCE)

    def backup(self) -> None:
        path = self.folder / "backup.db"
        dump(self.addresses, path, database="large", timeout=PATIENCE)
        with closing(sqlite3.connect(path)) as copy:
            self.check(copy.execute(SCAN).fetchone() == self.sums, "the backup has other rows")
        path.unlink()

    def finish(self) -> str:
        writer = self.writer
        writer.ends.set()
        writer.join()
        self.check(writer.error is None, f"the small writer has failed: {writer.error}")
        with closing(connect(self.addresses, "small", timeout=60)) as db:
            found = [n for (n,) in db.execute("SELECT n FROM t ORDER BY n")]
        self.check(found == list(range(writer.count)), "the small writer's rows are wrong")
        with Client(self.addresses) as client:
            everybody = [member.address for member in self.members]
            wait_until(lambda: len({client.inspect(each).entries for each in everybody}) == 1, 120)
            told = client.health(10).members
        self.caches = {each.address: each.cache.size for each in told if each.cache}
        return f"the small writer: {writer.count} rows, longest wait {writer.longest:.1f} s"

    def compare(self) -> None:
        for member in self.members:
            member.stop(handover=False)
        digests = [_digests(member.data_dir) for member in self.members]
        self.check(digests.count(digests[0]) == len(digests), f"the files differ: {digests}")

    def run(self) -> None:
        steps = (self.start, self.load, self.scan, self.restart, self.join, self.backup)
        for step in (*steps, self.finish, self.compare):
            begun = time.monotonic()
            remark = step() or ""
            self.note_peaks()
            peaks = ", ".join(str(each // MB) for each in self.peaks)
            seconds = time.monotonic() - begun
            print(f"{step.__name__:8} {seconds:7.1f} s   peaks {peaks} MB   {remark}", flush=True)
        for member, peak in zip(self.members, self.peaks, strict=True):
            most = self.caches[member.address] + MAX_OVERHEAD
            self.check(peak < most, f"{member.address} took {peak // MB} MB, not {most // MB}")


def _digests(directory: Path) -> dict[str, str]:
    """Write all of the log to the files of a stopped member, and return their checksums."""
    base = Base(directory)
    while base.follow(closed_segments(directory)[-1].last, lag=0):
        pass
    found = {}
    for name in ("large", "small"):
        digest = hashlib.sha256()
        with (base.folder / str(base.checkpoint.file_numbers[name])).open("rb") as file:
            while part := file.read(MB):
                digest.update(part)
        found[name] = digest.hexdigest()[:16]
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=6000, help="MB of data")
    parser.add_argument("--limit", type=int, default=512, help="MB of memory for each member")
    parser.add_argument("--group", type=Path, help="control group below which the trial makes some")
    parser.add_argument("--folder", help="for the data, on a disk; by default TMPDIR")
    given = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory("", "dqlite-", given.folder)))
        crashed = stack.enter_context(crashes())
        ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(4)]
        addresses = [f"127.0.0.1:{port}" for port in ports]
        members = []
        for number, address in enumerate(addresses, start=1):
            name = f"{folder.name}-{number}"
            launcher = stack.enter_context(limited(given.group, name, given.limit * MB))
            members.append(Node(address, folder / name, cluster=addresses[:3], launcher=launcher))
            stack.callback(members[-1].close, handover=False)
        trial = Trial(members, given.size * MB // ROW, folder)
        stack.callback(trial.writer.ends.set)
        trial.run()
    print(*(f"MISSED: {each}" for each in (*trial.misses, *crashed)), sep="\n")
    return int(bool(trial.misses or crashed))


if __name__ == "__main__":
    sys.exit(main())
