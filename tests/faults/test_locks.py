"""Named locks while leaders and clients are killed, frozen and cut off."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from itertools import groupby
from pathlib import Path

import pytest

import dqlite_dbapi
from dqlite_node import LocalCluster
from dqlite_node.data.log.segments import closed_segments
from tests.support.locks import claims
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

ROUNDS = int(os.environ.get("ROUNDS", "60"))
#: Counts without any protection but the lock: each read is outside of the transaction that writes.
WORKER = """
import itertools, os, sys, dqlite_dbapi
db = dqlite_dbapi.connect(sys.argv[2:], sys.argv[1], connect_timeout=60)
for turn in itertools.count():
    try:
        with db.lock("count"):
            for step in range(3):
                (last,) = db.execute("SELECT n FROM t ORDER BY rowid DESC LIMIT 1").fetchone()
                db.execute("INSERT INTO t VALUES (?, ?)", (last + 1, f"{os.getpid()} {turn}"))
                if step < 2:
                    db.commit()
        db.commit()  # after the release
    except dqlite_dbapi.OperationalError:
        db.rollback()
"""


def count(observer):
    with suppress(dqlite_dbapi.OperationalError):
        return observer.execute("SELECT max(rowid) FROM t").fetchone()[0]
    return 0


def wait_for_more(observer):
    wait_until(lambda: count(observer))
    wanted = count(observer) + 30
    wait_until(lambda: count(observer) >= wanted)


def hurt_leader(cluster, fault, observer):
    leader = cluster.leader_index()
    if fault == "transfer":
        with suppress(dqlite_dbapi.Error), dqlite_dbapi.Client(cluster.addresses) as client:
            client.transfer(cluster.members[(leader + 1) % 3].id)
    else:
        getattr(cluster, fault)(leader)
    wait_for_more(observer)
    cluster.heal()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_holders_never_overlap(database, capsys):
    chance = random.Random(1)
    with LocalCluster(3) as cluster, ExitStack() as stack:
        observer = stack.enter_context(closing(dqlite_dbapi.connect(cluster.addresses, database)))
        observer.executescript("CREATE TABLE t (n, turn); INSERT INTO t VALUES (0, '')")

        def start():
            command = [sys.executable, "-c", WORKER, database, *cluster.addresses]
            worker = stack.enter_context(subprocess.Popen(command))
            stack.callback(worker.kill)
            return worker

        workers = [start() for _ in range(5)]
        for _ in range(ROUNDS):
            hurt_leader(cluster, chance.choice(["kill", "pause", "transfer"]), observer)
            assert [worker.poll() for worker in workers] == [None] * 5
            holders = [claim["client"] for claim in claims(observer)]
            workers.sort(key=lambda each: not holders or not holders[0].endswith(f":{each.pid}"))
            workers.pop(0).kill()
            workers.append(start())
            wait_for_more(observer)
        for worker in workers:
            worker.kill()
        with observer.lock("count"):
            rows = observer.execute("SELECT n, turn FROM t ORDER BY rowid").fetchall()
    turns = [turn for turn, _ in groupby(turn for _, turn in rows)]
    with capsys.disabled():
        print(f"\n{len(rows)} rows in {len(turns)} turns, {ROUNDS} leaders and holders hurt")
    assert [number for number, _ in rows] == list(range(len(rows)))
    assert len(turns) == len(set(turns))


@pytest.mark.timeout(300)
def test_log_is_compacted_when_it_holds_only_lock_entries(database):
    """Each lock adds an empty entry. A member that has missed too many copies the files."""
    with LocalCluster(3, kept_log=1 << 20) as cluster:
        leader = cluster.leader_index()
        away = (leader + 1) % 3
        cluster.stop(away)
        with closing(dqlite_dbapi.connect(cluster.addresses, database)) as connection:
            connection.executescript("CREATE TABLE t (a)")
            for _ in range(15000):
                connection.acquire_lock("job")
        folder = Path(cluster.members[leader].data_dir)
        wait_until(lambda: closed_segments(folder)[0].first > 1)
        cluster.restart(away)
        cluster.members[away].wait_caught_up()
        with RawClient(cluster.addresses[away]) as client:
            assert client.read_copy(database, "SELECT count(*) FROM t") == [(0,)]
