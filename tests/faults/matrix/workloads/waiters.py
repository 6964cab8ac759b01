"""Writers that pause until each waiter has seen their last row. No wait has a timeout."""

from __future__ import annotations

import math
import random
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from dqlite_dbapi import Connection, ConnectionClosed, OperationalError
from dqlite_dbapi.options import CONSISTENCIES
from tests.faults.matrix.checkers import Findings
from tests.faults.matrix.checkers.sets import check_sets
from tests.faults.matrix.workloads.base import REST, Workload
from tests.faults.matrix.workloads.clients import Client

#: Seconds in one call, after which a waiter has missed a row. Without a leader it fails sooner.
MAX_WAIT = 15.0
MAX_WORK = 0.2  #: seconds between a read and the next wait, so that commits fall there too


class Waiter:
    """Reads a table once after each wake-up, and never otherwise."""

    def __init__(self, table: str, consistency: str) -> None:
        self.table, self.consistency = table, consistency
        self.seen = 0
        self.waits_since = math.inf
        self._connection: Connection[Any] | None = None
        self._is_closed = False

    def run(self, connect: Callable[..., Connection[Any]], chance: random.Random) -> None:
        """Raises `ConnectionClosed` in the end."""
        sql, version = f"SELECT coalesce(max(number), 0) FROM {self.table}", 0
        self._connection = self._retry(partial(connect, consistency=self.consistency))
        with closing(self._connection) as db:
            while True:
                version = self._retry(partial(self._wait, db, version))
                (self.seen,) = self._retry(lambda: db.execute(sql).fetchone())
                time.sleep(chance.choice((0, chance.uniform(0, MAX_WORK))))

    def close(self) -> None:
        """End `run`."""
        self._is_closed = True
        if self._connection is not None:
            self._connection.close()

    def _wait(self, db: Connection[Any], version: int) -> int:
        self.waits_since = time.monotonic()
        try:
            return db.wait_for_change(self.table, after=version)
        finally:
            self.waits_since = math.inf

    def _retry[T](self, call: Callable[[], T]) -> T:
        while not self._is_closed:
            with suppress(OperationalError):
                return call()
            time.sleep(REST)
        raise ConnectionClosed("the workload has ended")


class WaitersWorkload(Workload):
    """Each writer has its own table with two waiters, so no other write makes up for a miss."""

    name = "waiters"

    def _create(self, connection: Any) -> None:
        for process in range(self.clients):
            connection.execute(f"CREATE TABLE t{process} (number INTEGER)")

    def start(self) -> None:
        """Start the waiters, with each consistency in turn, and the writers."""
        self._waiters = [
            Waiter(f"t{number // 2}", CONSISTENCIES[number % len(CONSISTENCIES)])
            for number in range(2 * self.clients)
        ]
        for waiter in self._waiters:
            chance = random.Random(self.randoms[0].random())
            threading.Thread(target=self._watch, args=(waiter, chance), daemon=True).start()
        super().start()

    def _watch(self, waiter: Waiter, chance: random.Random) -> None:
        with self.observed(f"a waiter for {waiter.table}"), suppress(ConnectionClosed):
            waiter.run(self.target.connect, chance)

    def stop(self) -> None:
        """Stop the writers after their last pause, and then the waiters."""
        super().stop()
        for waiter in self._waiters if self._threads else ():
            waiter.close()

    def step(self, process: int, client: Client, chance: random.Random) -> None:
        """Write a few rows, and pause."""
        sql, last = f"INSERT INTO t{process} VALUES (?)", 0
        for _ in range(chance.choice((1, 1, 3))):
            number = self.next_number(process)
            add = partial(client.transaction, lambda db, n=number: db.execute(sql, (n,)).rowcount)
            if self.attempt(process, "add", [process, number], add):
                last = number
        paused = time.monotonic()
        for waiter in self._waiters[2 * process : 2 * process + 2]:
            while waiter.seen < last and not self.surprises:
                if time.monotonic() - max(paused, waiter.waits_since) > MAX_WAIT:
                    self.surprises.append(
                        f"a waiter has missed row {last} of {waiter.table} ({waiter.consistency})"
                    )
                time.sleep(0.02)

    def judge(self) -> Findings:
        """Compare with the rows that are stored; `step` has noted what the waiters missed."""
        selects = (f"SELECT {each}, number FROM t{each}" for each in range(self.clients))
        return check_sets(self.history.operations, self.stored(" UNION ALL ".join(selects)))
