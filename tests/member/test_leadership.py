"""A member that loses its leadership in the middle of its work, and one whose Raft has given up.

ROUNDS=50 causes each fault so often.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pytest

from dqlite_dbapi import Client, Error, connect, run_transaction
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from tests.support.disks import fail, repair
from tests.support.waiting import wait_until

WRITERS = 8
ROUNDS = int(os.environ.get("ROUNDS", "3"))
#: In seconds. An election takes up to half of it.
FREEZE = 1.0

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120 + 10 * ROUNDS)]


@contextmanager
def writers(cluster: LocalCluster, *databases: str) -> Iterator[set[str]]:
    """Clients that write rows one by one, to the databases in turn; gives the acknowledged rows."""
    acknowledged: set[str] = set()
    stop = threading.Event()

    def write(number: int) -> None:
        name = databases[number % len(databases)]
        with closing(connect(cluster.addresses, name, autocommit=True)) as connection:
            count = 0
            while not stop.is_set():
                count += 1
                row = f"{number}-{count}"
                with suppress(Error):
                    connection.execute("INSERT INTO t VALUES (?)", [row])
                    acknowledged.add(row)

    threads = [threading.Thread(target=write, args=[number]) for number in range(WRITERS)]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@pytest.fixture(scope="module")
def victims() -> Iterator[LocalCluster]:
    with LocalCluster(3) as cluster:
        yield cluster


def create_table(cluster, database):
    with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
        run_transaction(connection, lambda db: db.execute("CREATE TABLE t (v)"))


@pytest.fixture
def table(victims, database):
    create_table(victims, database)


def copies(cluster, database):
    """The rows that each member has, when all have the same, or after a minute."""
    deadline = time.monotonic() + 60
    while True:
        found = []
        for address in cluster.addresses:
            with snapshot(cluster.addresses, database=database, address=address) as copy:
                found.append({row for (row,) in copy.execute("SELECT v FROM t")})
        if found[0] == found[1] == found[2] or time.monotonic() > deadline:
            return found
        time.sleep(0.2)


@pytest.mark.usefixtures("table")
def test_freezing_a_busy_leader_loses_no_acknowledged_write(victims, database):
    with writers(victims, database) as acknowledged:
        for _ in range(ROUNDS):
            time.sleep(0.3)
            leader = victims.leader_index()
            victims.pause(leader)
            time.sleep(FREEZE)
            victims.resume(leader)
        before = len(acknowledged)
        wait_until(lambda: len(acknowledged) > before + WRITERS, 60)
    assert [member.crash for member in victims.members] == [None] * 3
    first, second, third = copies(victims, database)
    assert first == second == third
    assert first >= acknowledged


@pytest.mark.crashes
def test_disk_failure_under_a_busy_leader_crashes_no_member(database):
    """The others may have what it cannot write, which is committed then."""
    names = [f"{database}{number}" for number in range(WRITERS)]  # or writers wait for each other
    with LocalCluster(3, restart=9) as cluster:
        for name in names:
            create_table(cluster, name)
        with writers(cluster, *names):
            for _ in range(ROUNDS):
                time.sleep(0.5)
                leader = cluster.members[cluster.leader_index()]
                if process := leader.pid:  # it may just be starting again
                    fail(leader.data_dir, process, "a write")
                    time.sleep(0.5)
                    repair(leader.data_dir, process, "a write")
        assert [member.crash for member in cluster.members] == [None] * 3


@pytest.mark.release
@pytest.mark.usefixtures("table")
def test_a_busy_leader_stops_without_a_crash(victims, database):
    """`stop` raises an error if the process has ended in another way."""
    with writers(victims, database):
        for _ in range(ROUNDS):
            time.sleep(0.3)
            leader = victims.members[victims.leader_index()]
            leader.stop(handover=False)
            leader.start()
            with Client(victims.addresses) as client:
                client.leader()
