"""Kills leaders while clients write: each successor takes writes, though all connect at once."""

from __future__ import annotations

import os
import random
import threading
import time
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Error, connect, run_transaction
from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow

TRIALS = int(os.environ.get("DQLITE_SUCCESSORS", "15"))
CLIENTS = 8
PATIENCE = 10.0  #: seconds for a write


class Writer(threading.Thread):
    """Writes until it is told to stop, and connects anew after each error."""

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(daemon=True)
        self._addresses = addresses
        self._stops = threading.Event()
        self.wrote_at = 0.0

    def run(self) -> None:
        while not self._stops.is_set():
            with suppress(Error):
                self._write()

    def _write(self) -> None:
        options = {"timeout": 2.0, "connect_timeout": 5.0, "autocommit": True}
        with closing(connect(self._addresses, "successors", **options)) as connection:
            while not self._stops.is_set():
                run_transaction(connection, lambda db: db.execute("INSERT INTO t VALUES (1)"))
                self.wrote_at = time.monotonic()

    def stop(self) -> None:
        self._stops.set()
        self.join(PATIENCE)


@pytest.mark.timeout(600)
def test_each_successor_takes_writes() -> None:
    with LocalCluster(3) as cluster:
        with closing(connect(cluster.addresses, "successors", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a)")
        writers = [Writer(cluster.addresses) for _ in range(CLIENTS)]
        for writer in writers:
            writer.start()
        for trial in range(TRIALS):
            time.sleep(random.uniform(0.2, 1))
            leader = cluster.leader_index()
            cluster.kill(leader)
            killed_at = time.monotonic()
            while max(writer.wrote_at for writer in writers) < killed_at:
                assert time.monotonic() < killed_at + PATIENCE, f"no write after trial {trial}"
                time.sleep(0.01)
            cluster.restart(leader)
        for writer in writers:
            writer.stop()
