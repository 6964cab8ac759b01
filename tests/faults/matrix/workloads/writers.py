"""The inserts of `set` for tests that cause their own faults, and in which no call may fail."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from collections.abc import Sequence
from typing import Any

from dqlite_dbapi import Error, aio, connect, run_transaction
from tests.faults.matrix.history import OK, Operation, figures
from tests.faults.matrix.workloads.clients import Client, Function, Target
from tests.faults.matrix.workloads.sets import INSERT, SetWorkload
from tests.support.waiting import wait_until

OVERWRITE = "INSERT OR REPLACE INTO bulk VALUES (?, randomblob(?))"


class Unconfigured(Client):
    """Has the driver's defaults, apart from the target's options."""

    def __init__(self, target: Target) -> None:
        self._connection = connect(target.addresses, target.database, **target.options)

    def transaction[T](self, function: Function[T]) -> T:
        """Apply `function` exactly once, and return what it returned."""
        return run_transaction(self._connection, function)


class Writers(SetWorkload):
    """Insert rows for as long as a `with` block lasts: threads of `sync`, or tasks of `aio`.

    Threads also overwrite `bulk` bytes in each transaction, so that the log grows faster.
    """

    schema = (*SetWorkload.schema, "CREATE TABLE bulk (process INTEGER PRIMARY KEY, value)")
    default_client = Unconfigured

    def __init__(self, target: Target, driver: str = "sync", bulk: int = 0, **options: Any) -> None:
        super().__init__(target, seed=0, **options)
        self._driver, self._bulk = driver, bulk

    def __enter__(self) -> Writers:
        self.setup()
        if self._driver == "aio":
            self._threads.append(threading.Thread(target=self._run_tasks, daemon=True))
            self._threads[0].start()
        else:
            self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def wait_for_more(self, count: int, timeout: float = 60.0) -> None:
        """Wait until that many further rows were acknowledged; AssertionError if it takes long."""
        goal = self.history.acknowledged + count
        wait_until(
            lambda: self.history.acknowledged >= goal,
            timeout,
            failure=lambda: f"no progress; errors: {self.surprises}",
        )

    def verify(self, title: str, moments: Sequence[float]) -> None:
        """Print the figures and the gaps after `moments`; AssertionError if anything is wrong."""
        verdict = self.check()
        print(
            f"\n{title}: {verdict.counts[OK]} rows, {len(verdict.lost)} lost,"
            f" {len(verdict.duplicated)} duplicated, {len(verdict.anomalies)} errors;"
            f" lost answers to COMMIT: {self.settled[True]} applied, {self.settled[False]} not;"
            f" gap between rows: {figures(self.history.gaps(moments))}"
        )
        assert verdict.passed, verdict

    def make_client(self) -> Any:
        """Connect; a failure counts, too."""
        try:
            return super().make_client()
        except Error as error:
            self.surprises.append(f"connect: {error!r}")
            raise

    def step(self, process: int, client: Client, chance: random.Random) -> None:
        """Insert the client's next number."""
        row = (process, self.next_number(process))

        def insert(db: Any) -> None:
            if self._bulk:
                db.execute(OVERWRITE, (process, self._bulk))
            db.execute(INSERT, row)

        self.attempt(process, "add", list(row), lambda: client.transaction(insert))

    def is_excused(self, error: BaseException) -> bool:
        """No error is."""
        return False

    def _run_tasks(self) -> None:
        async def run_all() -> None:
            await asyncio.gather(*map(self._write, range(self.clients)))

        with self.observed("the event loop"):
            asyncio.run(run_all())

    async def _write(self, process: int) -> None:
        target = self.target
        connection = await aio.connect(target.addresses, target.database, **target.options)
        while not self.stopped.is_set():
            row, started = [process, self.next_number(process)], time.monotonic()
            try:
                await aio.run_transaction(connection, lambda db, row=row: db.execute(INSERT, row))
            except Exception as error:
                self.failed(process, "add", row, started, error)
            else:
                self.history.record(Operation(process, "add", row, started, time.monotonic(), OK))
        await connection.close()
