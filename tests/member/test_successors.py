"""Kills leaders while clients write: each successor takes writes, though all connect at once.

DQLITE_SUCCESSORS=50 kills so many.
"""

from __future__ import annotations

import os
import random
import threading
import time
from contextlib import ExitStack, closing, suppress

import pytest

from dqlite_dbapi import Error, connect, run_transaction
from dqlite_node import LocalCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release

TRIALS = int(os.environ.get("DQLITE_SUCCESSORS", "4"))
CLIENTS = 8
PATIENCE = 60.0  #: seconds for a write


class Writer(threading.Thread):
    """Writes until it is told to stop, and connects anew after each error."""

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(daemon=True)
        self._addresses = addresses
        self._stops = threading.Event()
        self.began_at = 0.0  #: of its last write that was acknowledged

    def run(self) -> None:
        while not self._stops.is_set():
            with suppress(Error):
                self._write()

    def _write(self) -> None:
        options = {"timeout": 2.0, "connect_timeout": 5.0, "autocommit": True}
        with closing(connect(self._addresses, "successors", **options)) as connection:
            while not self._stops.is_set():
                now = time.monotonic()
                run_transaction(connection, lambda db: db.execute("INSERT INTO t VALUES (1)"))
                self.began_at = now

    def stop(self) -> None:
        self._stops.set()
        self.join(PATIENCE)


@pytest.mark.timeout(600)
def test_each_new_leader_accepts_writes_after_the_old_one_is_killed() -> None:
    def wait_for_a_write() -> None:
        now = time.monotonic()
        wait_until(lambda: any(writer.began_at > now for writer in writers), PATIENCE)

    with LocalCluster(3) as cluster, ExitStack() as stack:
        with closing(connect(cluster.addresses, "successors", autocommit=True)) as connection:
            run_transaction(connection, lambda db: db.execute("CREATE TABLE t (a)"))
        writers = [Writer(cluster.addresses) for _ in range(CLIENTS)]
        for writer in writers:
            writer.start()
            stack.callback(writer.stop)
        for _ in range(TRIALS):
            time.sleep(random.uniform(0.1, 0.5))
            leader = cluster.leader_index(PATIENCE)
            cluster.kill(leader)
            wait_for_a_write()
            cluster.restart(leader)
