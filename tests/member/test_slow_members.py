"""A member with a slow link or disk fills nobody's memory, and catches up afterwards."""

from __future__ import annotations

import math
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_node import LocalCluster, Node
from dqlite_node.data.directory.file_names import TOKENS_FILE
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT, wait_for_tokens
from tests.support.ports import reserve_port
from tests.support.segments import last_written, term_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MB = 10**6
CACHE = 8 * MB
MAX_MEMORY = CACHE + 170 * MB  #: limits.md
INSERT = "INSERT INTO t VALUES (randomblob(?))"
OPTIONS = {"cache_size": CACHE, "kept_history": 0, **PATIENT}


def memory(member):
    status = Path(f"/proc/{member.pid}/status").read_text("utf-8")
    return int(status.split("RssAnon:")[1].split()[0]) * 1024


class Scene:
    """A cluster whose members can have a hanging disk."""

    def __init__(self, stack, interposer, size=3, **options):
        options = {"launcher": interposer.launcher, **OPTIONS, **options}
        self.cluster = stack.enter_context(LocalCluster(size, **options))
        self._stack, self._interposer = stack, interposer
        wait_for_tokens(self.cluster.addresses)
        self.followers = list(self.cluster.members)
        self.leader = self.followers.pop(self.cluster.leader_index())

    def open(self, database="app", **options):
        addresses = [each.address for each in (self.leader, *self.followers)]
        connection = connect(addresses, database, timeout=60, **options)
        self._stack.enter_context(closing(connection))
        connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
        connection.commit()
        return connection

    def hanging_disk(self, member):
        return self._interposer("hanging log", member.pid)

    @contextmanager
    def hanging_link(self, member):
        """The member's connections stay open, and take nothing."""
        member.pause()
        try:
            yield
        finally:
            member.resume()

    def write(self, connection, count, size):
        """Commit rows one by one, and return the highest memory that any member had."""
        highest = 0
        for _ in range(count):
            connection.execute(INSERT, [size])
            connection.commit()
            running = (each for each in self.cluster.members if each.is_running)
            highest = max(highest, *map(memory, running))
        return highest

    def write_until_level(self, connection, member):
        """Commit small rows until a member has the one before the last, and return their number."""
        indexes = [math.inf]

        def is_level():
            self.write(connection, 1, 100)
            indexes.append(connection.execute("SELECT dqlite_index()").fetchone()[0])
            with suppress(Error), Client(member.address) as client:  # it may be copying
                return client.inspect(member.address).entries >= indexes[-2]
            return False

        wait_until(is_level, 120)
        return len(indexes) - 1

    def have_all(self, connection, rows):
        """Wait until all members have compared their copies, and return whether they are right."""
        with Client(self.cluster.addresses, timeout=60) as client:
            wait_until(lambda: len(client.verify(20).compared) == len(self.cluster.members), 120)
            assert not client.verify(60).differing
        return connection.execute("SELECT count(*) FROM t").fetchall() == [(rows,)]


@pytest.fixture
def start(interposer):
    with ExitStack() as stack:
        yield lambda *size, **options: Scene(stack, interposer, *size, **options)


@pytest.mark.parametrize("fault", [Scene.hanging_link, Scene.hanging_disk])
def test_memory_is_limited_while_a_follower_takes_nothing(start, fault):
    scene = start()
    db = scene.open()
    slow, term = scene.followers[0], term_of(*scene.cluster.members)
    with fault(scene, slow):
        assert scene.write(db, 220, MB) <= MAX_MEMORY
    rows = 220 + scene.write_until_level(db, slow)
    assert scene.have_all(db, rows)
    assert term_of(*scene.cluster.members) == term


def test_memory_is_limited_while_30_databases_wait_for_a_quorum(start):
    scene = start(2, network_latency_ms=1000)
    connections = [scene.open(f"app{number}") for number in range(30)]
    for each in connections:
        each.execute(INSERT, [6 * MB])

    with ThreadPoolExecutor(30) as pool, Client(scene.leader.address) as client:
        with scene.hanging_disk(scene.followers[0]):
            commits = [pool.submit(each.commit) for each in connections]
            wait_until(lambda: not client.write_locks(), 60)
            assert max(map(memory, scene.cluster.members)) <= MAX_MEMORY
        for commit in commits:
            commit.result()
    assert scene.have_all(connections[0], 1)


def test_memory_is_limited_while_the_entries_of_20_databases_grow(start):
    scene = start(kept_history=None)
    connections = [scene.open(f"app{number}") for number in range(20)]

    def write(connection, count, size):
        highest = 0
        for _ in range(count):
            connection.execute(INSERT, [size])
            connection.commit()
            highest = max(highest, *map(memory, scene.followers))
        return highest

    with ThreadPoolExecutor(20) as pool:
        for count, size in ((16, MB // 2), (2, 5 * MB)):
            writers = [pool.submit(write, each, count, size) for each in connections]
            assert max(each.result() for each in writers) <= MAX_MEMORY


@pytest.mark.sanitizer
def test_a_follower_that_has_lost_a_full_window_is_sent_its_entries_again(start):
    scene = start()
    slow, other = scene.followers
    db = scene.open()
    with scene.hanging_disk(slow):
        scene.write(db, 20, MB)
        slow.kill()
    slow.start()
    other.kill()
    scene.write(db, 1, MB)  # it needs the slow one
    assert replicas_agree([scene.leader.address, slow.address], "app")


@pytest.mark.release
def test_a_frozen_follower_returns_after_more_messages_than_may_be_queued(start):
    """The rows fill the socket's buffers, and each lock has an empty entry."""
    scene = start()
    db = scene.open()
    with scene.hanging_link(scene.followers[0]):
        scene.write(db, 6, MB)
        for _ in range(4500):
            with db.lock("job"):
                pass
    assert scene.have_all(db, 6)


def test_a_large_transaction_does_not_wait_for_a_slow_follower(start, interposer, monkeypatch):
    """If it did, the follower would lack four of its 250 chunks at most when it is committed."""
    monkeypatch.setenv("DQLITE_PART_PAGES", "1")
    scene = start(launcher=())
    slow = scene.followers[0]
    slow.stop(handover=False)
    options = {"launcher": interposer.launcher, "restart": 0, **OPTIONS}
    db = scene.open()

    def is_left_behind():
        scene.write(db, 1, MB)
        return db.execute("SELECT dqlite_index()").fetchone()[0] > last_written(slow) + 10

    with Node(slow.address, slow.data_dir, slow.id, **options):
        assert scene.have_all(db, 0)
        with interposer("slow log", 500):
            wait_until(is_left_behind, 60)


def test_a_leader_whose_disk_has_stalled_hands_over_and_no_commit_fails(start):
    scene = start()
    db = scene.open()
    with scene.hanging_disk(scene.leader):
        assert scene.write(db, 220, MB) <= MAX_MEMORY
        assert scene.cluster.wait_leader() != scene.leader.address
    assert scene.have_all(db, 220)


def test_a_stalled_leader_hands_over_while_it_waits_to_renew_its_token(interposer, tmp_path):
    """A member tries to renew its token once it has a peer. A FIFO holds up one of the attempts."""
    options = {"launcher": interposer.launcher, **OPTIONS}
    with ExitStack() as stack:
        members = []
        for number in (1, 2, 3):
            address = f"127.0.0.1:{stack.enter_context(reserve_port()).getsockname()[1]}"
            member = Node(address, tmp_path / str(number), number, **options)
            members.append(stack.enter_context(closing(member)))
            member.start()
        leader, *followers = members
        blocker = stack.enter_context(closing(connect(leader.address, MEMBERS_DATABASE)))
        blocker.execute("BEGIN IMMEDIATE")  # so the first attempts fail
        client = stack.enter_context(Client([leader.address], timeout=60))
        for member in followers:
            client.add(member.id, member.address)
        db = stack.enter_context(closing(connect(leader.address, autocommit=True)))
        db.execute("CREATE TABLE t (a)")

        # Only now, since a member also reads that file when it connects to a peer.
        os.mkfifo(tmp_path / "fifo")
        tokens = (tmp_path / "fifo").replace(tmp_path / "1" / TOKENS_FILE)
        with tokens.open("wb"), interposer("hanging log", leader.pid):
            tokens.unlink()
            blocker.rollback()
            for _ in range(20):
                db.execute(INSERT, [MB])
            wait_until(lambda: client.leader() != leader.address, 60)


@pytest.mark.sanitizer
def test_a_leader_stops_cleanly_while_committed_entries_wait_for_its_disk(start):
    scene = start(network_latency_ms=100)
    db = scene.open()
    with ThreadPoolExecutor(1) as pool:
        with scene.hanging_disk(scene.leader):
            scene.write(db, 10, MB)
            stop = pool.submit(scene.leader.stop, handover=False)
            with Client([each.address for each in scene.followers], timeout=60) as client:
                wait_until(lambda: client.leader() != scene.leader.address, 60)
        stop.result()
    assert scene.leader.crash is None
    scene.leader.start()
    assert scene.have_all(scene.open(), 10)
