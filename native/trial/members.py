"""Three members whose leader stalls, and is then killed, while rows are written.

Usage: python members.py [WORD...]
The words go before the members' Python interpreter, such as an emulator with its options. Fails if
a member crashes by itself, if an acknowledged row is missing, or if the copies differ.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import dqlite_dbapi
import dqlite_node
from dqlite_dbapi.snapshot import dump

WRITERS = 8
STALLS = 2
STALL = 1.0  #: seconds; the others elect a new leader meanwhile
ROWS = 100  #: to be written between two faults
LARGE = 100_000  #: bytes in each tenth row of the first writer, which are sent in parts
CACHE = 2**20  #: bytes; so little that pages have to go to the disk
TIMEOUT = 30.0  #: seconds


def until(is_done: Callable[[], bool], what: str) -> None:
    """Wait for a condition. Raises AssertionError after `TIMEOUT`."""
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        assert time.monotonic() < deadline, f"not in {TIMEOUT:.0f} s: {what}"
        time.sleep(0.05)


class Trial:
    """A cluster, and the rows that it has acknowledged."""

    def __init__(self, cluster: dqlite_node.LocalCluster) -> None:
        """Take a cluster that runs."""
        self._cluster = cluster
        self._rows: set[str] = set()
        self._is_over = threading.Event()

    def run(self) -> int:
        """Return the number of acknowledged rows. Raises AssertionError if a check fails."""
        with closing(dqlite_dbapi.connect(self._cluster.addresses, "trial")) as connection:
            connection.execute("CREATE TABLE t (v CHECK (v REGEXP '^[0-9]+ [0-9]+$'), pad)")
            connection.commit()

        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._write, number) for number in range(WRITERS)]
            try:
                self._disturb()
            finally:
                self._is_over.set()
        for writer in writers:
            writer.result()

        self._cluster.heal(TIMEOUT)
        until(self._is_same_everywhere, "all copies have the same rows")
        return len(self._rows)

    def _write(self, writer: int) -> None:
        with closing(dqlite_dbapi.connect(self._cluster.addresses, "trial", autocommit=True)) as c:
            number = 0
            while not self._is_over.is_set():
                number += 1
                is_large = writer == 0 and number % 10 == 1
                pad = bytes(LARGE if is_large else 0)
                with suppress(dqlite_dbapi.OperationalError):  # it may have been applied
                    c.execute("INSERT INTO t VALUES (?, ?)", [f"{writer} {number}", pad])
                    self._rows.add(f"{writer} {number}")

    def _disturb(self) -> None:
        for _ in range(STALLS):
            self._wait_for_rows()
            leader = self._cluster.leader_index()
            self._cluster.pause(leader)
            time.sleep(STALL)
            self._cluster.resume(leader)

        self._wait_for_rows()
        self._cluster.kill(self._cluster.leader_index())
        self._wait_for_rows()

    def _wait_for_rows(self) -> None:
        wanted = len(self._rows) + ROWS
        until(lambda: len(self._rows) >= wanted, f"{ROWS} more rows")
        crashes = [str(member.crash) for member in self._cluster.members if member.crash]
        assert not crashes, crashes

    def _is_same_everywhere(self) -> bool:
        copies = [self._read(address) for address in self._cluster.addresses]
        return all(copy == copies[0] and copy >= self._rows for copy in copies)

    def _read(self, address: str) -> set[str]:
        """Return the rows of a member's own copy."""
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "copy")
            dump(self._cluster.addresses, path, "trial", address=address)
            with closing(sqlite3.connect(path)) as copy:
                return {row for (row,) in copy.execute("SELECT v FROM t")}


def main(launcher: list[str]) -> None:
    """Print the number of rows; any failure ends the program with a traceback."""
    logging.disable()  # the leader's peers miss it, as they should
    slow: dict[str, Any] = {"network_latency_ms": 200} if launcher else {}
    os.environ["DQLITE_PART_PAGES"] = "4"  # from 64 kB on
    for name in ("DQLITE_SECRET", "DQLITE_SECRET_FILE"):  # an isolated build has no cryptography
        os.environ.pop(name, None)

    with dqlite_node.LocalCluster(3, launcher=launcher, cache_size=CACHE, **slow) as cluster:
        rows = Trial(cluster).run()
    print(f"3 members, leader stalled and killed, {rows} rows there")


if __name__ == "__main__":
    main(sys.argv[1:])
