"""Transactions that change many rows, and reads of each member's own copy."""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from dqlite_dbapi import Error, parse_options
from dqlite_dbapi.replica_reads import ReplicaReader
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.workloads.base import Workload
from tests.faults.matrix.workloads.clients import Client, Target

AGE = 1.0  #: seconds that a copy may be old
LOOK = """
SELECT version, count, sum, (SELECT count(*) FROM t NOT INDEXED),
    (SELECT coalesce(sum(n), 0) FROM t INDEXED BY by_n WHERE n >= 0)
FROM state
"""
NOTE = """
UPDATE state SET version = version + 1, count = (SELECT count(*) FROM t),
    sum = (SELECT coalesce(sum(n), 0) FROM t)
"""


class Tools:
    """What a client works with, made on first use: who reads copies needs no leader."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._writer: Client | None = None
        self._readers: dict[str, ReplicaReader] = {}

    def connected(self) -> Client:
        """Return the client of the leader."""
        self._writer = self._writer or Client(self._target)
        return self._writer

    def write(self, work: Callable[[Any], Any]) -> Any:
        """Apply `work` exactly once."""
        return self.connected().transaction(work)

    def look(self, address: str, sql: str = LOOK) -> Any:
        """Read the copy of a member; None if it cannot promise `AGE`."""
        if address not in self._readers:
            target = self._target
            options = parse_options(target.addresses, target.database, **target.patient)
            self._readers[address] = ReplicaReader(options, address)
        found = self._readers[address].query(sql, (), AGE, 2.0)
        return None if found is None else found.take_all()[0]

    def close(self) -> None:
        """Close all connections."""
        for each in self._readers.values():
            each.close()
        if self._writer is not None:
            self._writer.close()


class CopiesWorkload(Workload):
    """Each read finds a whole state, no older than promised, and no member goes back."""

    name = "copies"
    writers = 2  #: the other clients read
    largest, kept = 300, 1000  #: rows that a transaction inserts, and leaves
    pad = 500  #: bytes in a row
    schema = (
        "CREATE TABLE state (version INTEGER, count INTEGER, sum INTEGER)",
        "INSERT INTO state VALUES (0, 0, 0)",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, pad BLOB)",
        "CREATE INDEX by_n ON t (n)",
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._begun: list[int] = []  # sizes; threads may append at the same time
        self._done: list[tuple[float, int]] = []  # when a version was acknowledged
        self._seen: dict[int, int] = defaultdict(int)  # the newest version, by client

    @property
    def begun(self) -> int:
        """How many transactions have begun."""
        return len(self._begun)

    def setup(self) -> None:
        """Make the tables, and wait until no copy may be without them."""
        super().setup()
        time.sleep(2 * AGE)

    def make_client(self) -> Tools:
        """Return what a thread needs for either kind of step."""
        return Tools(self.target)

    def step(self, process: int, client: Tools, chance: random.Random) -> None:
        """Change rows, or look at the copy of one member, always the same."""
        if process < self.writers:
            self._write(process, client, chance)
        else:
            self._look(process, client)

    def size(self, chance: random.Random) -> int:
        """Choose how many rows a transaction inserts."""
        return int(self.largest ** chance.random())

    def change(self, db: Any, size: int, low: int) -> int:
        """Insert, update and delete rows; returns the new version."""
        rows = [(low + each, b"x" * self.pad) for each in range(size)]
        db.executemany("INSERT INTO t (n, pad) VALUES (?, ?)", rows)
        db.execute("UPDATE t SET n = n + 1 WHERE id % 97 = ?", (low % 97,))
        db.execute("DELETE FROM t WHERE id < (SELECT max(id) FROM t) - ?", (self.kept,))
        db.execute(NOTE)
        return int(db.execute("SELECT version FROM state").fetchone()[0])

    def _write(self, process: int, client: Tools, chance: random.Random) -> None:
        work = partial(self.change, size=(size := self.size(chance)), low=chance.randrange(100_000))
        self._begun.append(size)
        version = self.attempt(process, "write", size, lambda: client.write(work))
        if version is not None:
            self._done.append((time.monotonic(), version))

    def _look(self, process: int, client: Tools) -> None:
        address = self.target.addresses[process % len(self.target.addresses)]
        begun = time.monotonic()
        found: Any = None
        with suppress(Error):  # the member is away
            found = client.look(address)
        if found is None:
            self.stopped.wait(0.01)
            return
        self.attempt(process, "look", None, lambda: None)  # counts it
        version, count, total, counted, summed = found
        if (count, total) != (counted, summed):
            self.surprises.append(f"{address} has a torn state: {found}")
        if version > self.begun:
            self.surprises.append(f"{address} had {version} before that was written")
        if version < self._seen[process]:
            self.surprises.append(f"{address} went back from {self._seen[process]} to {version}")
        self._seen[process] = version
        expected = max((known for at, known in self._done[-500:] if at < begun - AGE), default=0)
        if version < expected:
            self.surprises.append(f"{address} had {version}, older than promised: {expected}")

    def judge(self) -> Findings:
        """Whatever was seen must have been committed."""
        [(version,)] = self.stored("SELECT version FROM state")
        findings = Findings([], [], [])
        newest = max([*self._seen.values(), *(known for _, known in self._done)], default=0)
        if newest > version:
            findings.anomalies.append(f"version {newest} was seen, and {version} is stored")
        return findings
