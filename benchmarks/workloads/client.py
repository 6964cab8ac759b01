"""One process of a workload, which obeys the orders of `contestants/harness.py`.

Usage: client.py driver|concurrent|postgres ADDRESSES DATABASE. WORKLOAD is the workload's key,
PROCESS the number of this process, ORDERS the size of that table, and BENCH_LOGIN, if set, the
`user:password@` of the URL.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing
from typing import Any

from benchmarks.contestants.harness import Reply, serve
from benchmarks.workloads import WORKLOADS, Workload
from benchmarks.workloads.database import Database
from benchmarks.workloads.pools import pooled

MAX_CONNECTIONS = 16  #: of a pool
_STANDBYS = "pg_stat_replication WHERE sync_state = 'quorum'"
URLS = {
    "driver": "dqlite://{}/{}",
    "concurrent": "dqlite://{}/{}?begin=concurrent",
    "postgres": "postgresql://postgres@{}/{}",
}


class Client:
    """An order is a method. The connections stay open between turns."""

    def __init__(
        self, workload: Workload, database: Database, number: int, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._workload = workload
        self._database = database
        self._number = number
        self._await = loop.run_until_complete
        self._stack = AsyncExitStack()
        self._operation: Callable[[], Any]

    def load(self, _n: int = 0, _m: int = 0) -> Reply:
        """Make the tables."""
        self._workload.tables.load(self._database)
        return {}

    def warm(self, count: int, _m: int = 0) -> Reply:
        """Connect, and run `count` operations."""
        workload = self._workload
        if workload.tasks:
            size = min(workload.tasks, MAX_CONNECTIONS)
            pool = pooled(workload.client, self._database, size, workload.autocommit)
            self._operation = self._await(self._stack.enter_async_context(pool))
        else:
            client = workload.client(self._database, self._number)
            self._operation = self._stack.enter_context(closing(client))
        return self._repeat(iter(range(count)))

    def turn(self, end: int, _m: int = 0) -> Reply:
        """Begin operations until `end`, in ms of the monotonic clock."""
        return self._repeat(iter(lambda: time.monotonic() * 1000 < end, False))

    def audit(self, _n: int = 0, _m: int = 0) -> Reply:
        """Check the tables, and count the work that they have kept."""
        database = self._database
        if database.is_postgres and database.count(_STANDBYS) != 2:
            raise LookupError("the primary does not have two synchronous standbys")
        return {"stored": self._workload.tables.audit(database)}

    def close(self) -> None:
        """Close the connections."""
        self._await(self._stack.aclose())

    def _repeat(self, permits: Iterator[object]) -> Reply:
        """Run an operation for each item."""
        database = self._database
        operation = self._operation
        laps: list[float] = []

        async def task() -> None:
            for _ in permits:
                begun = time.monotonic()
                await operation()
                laps.append(time.monotonic() - begun)

        async def all_tasks() -> None:
            await asyncio.gather(*(task() for _ in range(self._workload.tasks)))

        database.confirmed.clear()
        database.retries = 0
        if self._workload.tasks:
            self._await(all_tasks())
        else:
            for _ in permits:
                begun = time.monotonic()
                operation()
                laps.append(time.monotonic() - begun)

        return {
            "laps": laps,
            "ended": time.monotonic(),
            "retries": database.retries,
            "confirmed": dict(database.confirmed),
        }


def main(kind: str, addresses: str, database: str) -> None:
    """Obey orders until the input ends."""
    import uvloop

    server = os.environ.get("BENCH_LOGIN", "") + addresses.split(",", maxsplit=1)[0]
    workload = WORKLOADS[os.environ["WORKLOAD"]]
    number = int(os.environ["PROCESS"])
    url = URLS[kind].format(server, database)
    if workload.options and kind == "driver":
        url += f"?{workload.options}"
    target = Database(url, int(os.environ["ORDERS"]))
    with closing(Client(workload, target, number, uvloop.new_event_loop())) as client:
        serve(client)


if __name__ == "__main__":
    main(*sys.argv[1:])
