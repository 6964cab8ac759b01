"""All machines are lost at once, again and again: the archive has all but the last second.

ROUNDS=50 is the number of losses. Meanwhile 200 commits a second are written, members fail, leave
and join, and the store fills up and fails.
"""

from __future__ import annotations

import math
import os
import random
import shutil
import sqlite3
import threading
import time
from contextlib import ExitStack, closing, suppress
from itertools import count
from typing import NamedTuple

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.retry import run_transaction
from dqlite_node import LocalCluster
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file
from tests.support.disks import Disks

ROUNDS = int(os.environ.get("ROUNDS", "3"))
SEED = int(os.environ.get("SEED", str(random.SystemRandom().getrandbits(32))))
WRITERS, PACE = 4, 0.02  #: threads, and seconds between the beginnings of their commits
TROUBLES = 5  #: in a round
QUIET = 4.0  #: seconds in which the store works before all is lost
MAX_LOST = 1.0  #: seconds of commits


class Commit(NamedTuple):
    """A row that was acknowledged, with the times of its COMMIT's begin and end."""

    begun: float
    ended: float
    writer: int
    number: int


class Writers:
    """Threads that insert rows until `stop` is set."""

    def __init__(self, addresses: list[str]) -> None:
        self.acknowledged: list[Commit] = []
        self.errors: list[tuple[float, Exception]] = []
        self.stop = threading.Event()
        self._addresses = addresses
        self._threads = [
            threading.Thread(target=self._write, args=[number], daemon=True)
            for number in range(WRITERS)
        ]
        with closing(connect(addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (writer INTEGER, number INTEGER)")
        for thread in self._threads:
            thread.start()

    def _write(self, writer: int) -> None:
        with closing(connect(self._addresses, "app")) as connection:
            for number in count(1):
                row, begun = (writer, number), time.monotonic()
                try:
                    run_transaction(
                        connection,
                        lambda db, row=row: db.execute("INSERT INTO t VALUES (?, ?)", row),
                        deadline=20.0,
                    )
                except Exception as error:  # the members are gone
                    self.errors.append((time.monotonic(), error))
                    return
                self.acknowledged.append(Commit(begun, time.monotonic(), *row))
                if self.stop.wait(max(begun + PACE - time.monotonic(), 0)):
                    return


class Troubles:
    """What happens to a cluster and its store."""

    def __init__(self, cluster: LocalCluster, disks: Disks) -> None:
        self._cluster = cluster
        self._disks = disks
        self._folder = disks.folders[0] / "archive"

    def lose_leader(self) -> None:
        """Kill the leader, and start it again."""
        leader = self._cluster.leader_index()
        self._cluster.kill(leader)
        time.sleep(0.5)
        self._cluster.restart(leader)

    def transfer(self) -> None:
        """Let another member lead, if one can take over."""
        with Client(self._cluster.addresses) as client, suppress(Error):
            client.transfer()

    def leave_and_join(self) -> None:
        """Remove a member, and add it again."""
        with Client(self._cluster.addresses) as client:
            member = next(each for each in client.cluster() if not each.is_leader)
            client.remove(member.id)
            self._cluster.members[self._cluster.addresses.index(member.address)].stop()
        self._cluster.heal()

    def fill_store(self) -> None:
        """Let the store have no room for a while."""
        self._disks.fill(0, 0)
        time.sleep(1.5)
        self._disks.free(0)

    def lose_store(self) -> None:
        """Take the store away for a while."""
        away = self._folder.with_name("away")
        self._folder.rename(away)
        time.sleep(1.5)
        away.rename(self._folder)


def judge(path, acknowledged, lost_at) -> float:
    """Return for how many seconds before `lost_at` commits are missing; they must be the last."""
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        found = set(connection.execute("SELECT writer, number FROM t"))
    for writer in range(WRITERS):
        numbers = sorted(number for each, number in found if each == writer)
        assert numbers == list(range(1, len(numbers) + 1)), f"writer {writer} has gaps"
    missing = [each for each in acknowledged if (each.writer, each.number) not in found]
    there = [each for each in acknowledged if (each.writer, each.number) in found]
    first_missing = min((each.ended for each in missing), default=math.inf)
    late = [each for each in there if each.begun > first_missing]
    assert not late, f"the archive has {late[:3]}, but lacks {sorted(missing)[:3]}"
    return max(lost_at - first_missing, 0.0)


@pytest.mark.timeout(ROUNDS * 180)
def test_archive_lacks_only_the_last_seconds_after_all_machines_are_lost(tmp_path):
    chance, lost = random.Random(SEED), []
    print(f"SEED={SEED}")
    for number in range(ROUNDS):
        with ExitStack() as stack:
            disks = Disks([tmp_path / f"store{number}"], stack, 64 << 20)
            folder = disks.folders[0] / "archive"
            folder.mkdir()
            machines = tmp_path / f"machines{number}"
            cluster = stack.enter_context(LocalCluster(3, directory=machines, archive=folder))
            writers = Writers(cluster.addresses)
            troubles = Troubles(cluster, disks)
            for _ in range(TROUBLES):
                name = chance.choice(
                    ["lose_leader", "transfer", "leave_and_join", "fill_store", "lose_store"]
                )
                getattr(troubles, name)()
                time.sleep(chance.random())
            time.sleep(QUIET)
            lost_at = time.monotonic()
            for member in cluster.members:
                member.kill()
            writers.stop.set()
            assert not [error for at, error in writers.errors if at < lost_at]
            shutil.rmtree(machines)
            restore_file(str(folder), "app", tmp_path / "then", time.time())
            commits = len(writers.acknowledged)
            lost.append(judge(tmp_path / "then", writers.acknowledged, lost_at))
            Archive(str(folder)).check()
            print(f"round {number + 1}: {commits} commits, the last {lost[-1]:.2f} s are missing")
    assert max(lost) <= MAX_LOST
