"""Bulk commits go to the log side by side, each in an entry of its own."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from click.testing import CliRunner

from dqlite_dbapi import connect
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from dqlite_node.restore.restore import member_histories
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT, renew_lease, wait_for_tokens
from tests.support.raw import RawClient
from tests.support.segments import last_written
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, writer, v)"
#: Its parameters are the writer's number, the size of each row, and the number of rows.
INSERT = """
WITH n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ?3)
INSERT INTO t (writer, v) SELECT ?1, zeroblob(?2) FROM n
"""
COUNTS = "SELECT writer, count(*) FROM t GROUP BY writer"
SMALL, BULK, LARGE = (1, 1), (1, 100), (100_000, 100)
#: Each follower is needed for a quorum, and the leader waits for it for 15 s at least.
PAIR = {"n": 2, "network_latency_ms": 1000}


def read_counter(member, name):
    with RawClient(member.address) as raw:
        [(counters,)] = raw.read_copy("", "SELECT dqlite_replication()")
    return json.loads(counters)[name]


class Writers:
    """A new cluster, and commits that run in the background, each on a connection of its own."""

    def __init__(self, stack, interposer, **options):
        self._interposer = interposer
        self.cluster = stack.enter_context(LocalCluster(launcher=interposer.launcher, **options))
        self.url = f"dqlite://{','.join(self.cluster.addresses)}/app"
        self._connections = stack.enter_context(ExitStack())
        self._pool = stack.enter_context(ThreadPoolExecutor(100))
        stack.callback(self.cluster.heal, 60)  # so that the calls end
        wait_for_tokens(self.cluster.addresses)

        self.followers = list(self.cluster.members)
        self.leader = self.followers.pop(self.cluster.leader_index())
        self.db = self.open()
        self.db.execute(SCHEMA)
        self.calls = []

    def open(self, **options):
        patient = {"timeout": 60, "connect_timeout": 60, "busy_timeout": 60}
        connection = connect(self.url, autocommit=True, **patient, **options)
        return self._connections.enter_context(closing(connection))

    def start(self, connection, sql, *parameters):
        self.calls.append(self._pool.submit(connection.execute, sql, parameters))

    def commit(self, connection, kind):
        """Start a commit, and wait until the next writer would begin on it."""
        before = self._next_key(connection.options.database)
        self.start(connection, INSERT, len(self.calls), *kind)
        wait_until(lambda: self._next_key(connection.options.database) > before)

    def _next_key(self, database):
        with RawClient(self.leader.address, database, patience=60_000) as raw:
            raw.execute("BEGIN IMMEDIATE")
            return raw.execute("INSERT INTO t (v) VALUES (0)").last_insert_id

    @contextmanager
    def without_quorum(self):
        """Confirm no commit within the block, and all of them after it."""
        (follower,) = self.followers
        with self._interposer("hanging log", follower.pid):  # it still renews the leader's lease
            yield
        for call in self.calls:
            call.result()


@pytest.fixture
def writers(interposer):
    with ExitStack() as stack:
        yield lambda **options: Writers(stack, interposer, **options)


@pytest.mark.parametrize(
    ("kinds", "in_log", "singles"),
    [
        pytest.param([BULK] * 16, 16, [True] * 16, id="bulk"),
        pytest.param([BULK, SMALL, SMALL, BULK], 3, [True, False, True], id="small between"),
        pytest.param([BULK, BULK, SMALL, SMALL], 2, [True, True, False], id="small last"),
    ],
)
def test_a_batch_goes_at_once_if_no_commit_can_join_it(writers, kinds, in_log, singles):
    pair = writers(**PAIR)
    connections = [pair.open() for _ in kinds]
    [(before,)] = pair.db.execute("SELECT dqlite_index()")
    with pair.without_quorum():
        for connection, kind in zip(connections, kinds, strict=True):
            pair.commit(connection, kind)

    assert read_counter(pair.leader, "max_pipelined_entries") == in_log
    assert pair.db.execute(COUNTS).fetchall() == [(n, rows) for n, (_, rows) in enumerate(kinds)]
    assert replicas_agree(pair.cluster.addresses, "app")
    with member_histories(pair.db.options) as (history, *_):
        entries = [each for each in history.transactions(before) if each.database == "app"]
    assert [each.is_single for each in entries] == singles


def test_unconfirmed_entries_of_all_databases_have_at_most_16_mb(writers):
    """Each database has a small commit, and two of 3 MB. Five of those fit; all later ones wait."""
    pair = writers(**PAIR)
    connections = [pair.open(database=f"app{n}") for n in range(4) for _ in range(3)]
    for connection in connections[::3]:
        connection.execute(SCHEMA)
    [(before,)] = pair.db.execute("SELECT dqlite_index()")

    with pair.without_quorum():
        for number, connection in enumerate(connections):
            pair.commit(connection, (30_000, 100) if number % 3 else BULK)
        wait_until(lambda: last_written(pair.leader) >= before + 3 + 5)
        assert last_written(pair.leader) == before + 3 + 5
    assert all(len(each.execute(COUNTS).fetchall()) == 3 for each in connections)


@pytest.mark.sanitizer
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_large_transaction_waits_for_the_pipelined_commits_before_it(writers, is_cancelled):
    pair = writers(**PAIR)
    connections = [pair.open() for _ in range(3)]
    with RawClient(pair.leader.address, "app") as large, RawClient(pair.leader.address) as owner:
        with pair.without_quorum():
            for connection in connections:
                pair.commit(connection, BULK)
            large.send(Request.EXEC_SQL, 0, INSERT, (3, *LARGE))
            wait_until(lambda: owner.read_copy("", "SELECT dqlite_commits()") != [("[]",)])
            if is_cancelled:
                large.close()
        pair.db.execute(INSERT, (4, *SMALL))

    assert read_counter(pair.leader, "max_pipelined_entries") == 3
    kept = [0, 1, 2, 4] if is_cancelled else [0, 1, 2, 3, 4]
    assert [writer for writer, _ in pair.db.execute(COUNTS)] == kept
    assert replicas_agree(pair.cluster.addresses, "app")


@pytest.mark.sanitizer
def test_a_successor_keeps_a_prefix_and_each_client_learns_its_outcome(writers, interposer):
    """One follower stores three of six entries. The other needs its vote, and so cannot win."""
    three = writers(n=3, **PATIENT)
    successor, other = three.followers
    connections = [three.open() for _ in range(6)]
    [(before,)] = three.db.execute("SELECT dqlite_index()")

    other.pause()
    with interposer("hanging log", three.leader.pid):
        for number, connection in enumerate(connections):
            if number == 3:
                wait_until(lambda: last_written(successor) == before + 3)
                renew_lease(three.leader.address)
                successor.pause()
            three.commit(connection, BULK)
        for member in three.cluster.members:
            member.kill()
    successor.start()
    other.start()

    assert [call.result().rowcount for call in three.calls] == [100] * 6
    runs = "SELECT writer, count(*), min(id) FROM t GROUP BY writer ORDER BY min(id)"
    stored = three.open().execute(runs).fetchall()
    assert stored[:3] == [(0, 100, 1), (1, 100, 101), (2, 100, 201)]
    assert sorted(row[:2] for row in stored[3:]) == [(3, 100), (4, 100), (5, 100)]  # sent again
    assert replicas_agree([successor.address, other.address], "app")


def test_the_leader_stays_while_bulk_commits_wait_for_a_follower_s_disk(writers, interposer):
    """Entries come more often than heartbeats, for over two election timeouts of 3 s."""
    pair = writers(n=2, network_latency_ms=200)
    connections = [pair.open(failover="raise") for _ in range(45)]
    with interposer("hanging log", pair.followers[0].pid):
        for number, connection in enumerate(connections):
            pair.start(connection, INSERT, number, *BULK)
            time.sleep(0.15)
    assert [call.result().rowcount for call in pair.calls] == [100] * len(connections)


def test_history_lists_each_of_16_bulk_commits_and_undo_takes_one_back(writers):
    pair = writers(**PAIR)
    for number in range(16):
        pair.db.execute(INSERT, (number, *BULK))
    connections = [pair.open() for _ in range(16)]
    [(before,)] = pair.db.execute("SELECT dqlite_index()")
    with pair.without_quorum():
        for number, connection in enumerate(connections):
            pair.start(connection, "UPDATE t SET v = 'changed' WHERE writer = ?", number)
            wait_until(lambda: last_written(pair.leader) == before + len(pair.calls))

    listed = CliRunner().invoke(cli, ["history", pair.url]).stdout.splitlines()
    lines = [each.strip("|").split("|") for each in listed if " app " in each]
    assert [(rows.strip(), what.strip()) for *_, rows, what in lines] == [("100", "updated")] * 16

    fifth = sorted(at for at, *_ in lines)[4].strip()
    done = CliRunner().invoke(cli, ["undo", pair.url, "--at", fifth, "--yes"])
    assert done.exit_code == 0, done.output
    unchanged = "SELECT writer, count(*) FROM t WHERE v != 'changed' GROUP BY writer"
    assert pair.db.execute(unchanged).fetchall() == [(4, 100)]
