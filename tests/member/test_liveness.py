"""Peers that vanish are noticed, and those that only pause are not; in network namespaces."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import CommitUnknown, ConnectionLost, LockLost
from dqlite_node import Node
from tests.faults.matrix.links import Links
from tests.support.netns import Network
from tests.support.rotation import Rotation
from tests.support.twins import LoopThread
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SILENCE = 4.0  # seconds of `peer_timeout`
ROWS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT zeroblob(999) FROM c"
MANY = 30000  # rows that do not fit into the buffers of the sockets


class Site:
    """A member on machine 1. Clients are in the hub, or on machine 2, which can be cut off."""

    def __init__(self, stack, folder, is_secure):
        self._stack = stack
        self.network = stack.enter_context(Network(2))
        stack.enter_context(self.network.inside())
        self.address, files, self._options = f"{self.network.host(1)}:9001", None, {}
        if is_secure:
            rotation = Rotation(folder, [self.network.host(1)])
            rotation.new_authority()
            files, self._options = rotation.members.files, rotation.clients.files.client_options
        options = {"launcher": self.network.launcher(1), "tls": files, "peer_timeout": SILENCE}
        options["insecure"] = not is_secure
        self.node = stack.enter_context(Node(self.address, folder / "member", 1, **options))
        self.links = Links(self.network, 2)
        stack.callback(self.links.heal)
        self._loop = stack.enter_context(LoopThread())

    def connect(self, database, driver="sync", **options):
        options = {"peer_timeout": SILENCE, "timeout": 120, **self._options, **options}
        if driver == "sync":
            made = dqlite_dbapi.connect(self.address, database, **options)
        else:
            made = self._loop.call(dqlite_dbapi.aio.connect, self.address, database, **options)
        return self._stack.enter_context(closing(made))

    @contextmanager
    def losing_power(self):
        with self.network.inside(2):
            yield
        self.network.cut(2)

    def outlast_the_limit(self, name):
        """Wait until the member has given up a client that vanishes now."""
        with self.losing_power():
            self.connect("clock").acquire_lock(name)
        assert self.connect("clock").acquire_lock(name, timeout=60)
        self.network.heal(2)


@pytest.fixture(params=["plain", "tls"])
def site(request, tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path, request.param == "tls")


@pytest.mark.root
def test_client_that_vanishes_in_a_power_cut_loses_its_locks(site):
    """One is idle, for one an answer is under way, and one is in the middle of a large result."""
    with site.losing_power():
        idle, asking, reading = (site.connect(name) for name in ("idle", "asking", "reading"))
        for each in (idle, asking, reading):
            each.acquire_lock("job")
            each.execute("CREATE TABLE never (a)")
        reading.execute(f"{ROWS} LIMIT {MANY}")
        site.links.cut(1, 2)  # the request arrives, but the answer does not
        with pytest.raises((ConnectionLost, LockLost), match=r"has not answered|timed out"):
            asking.execute("SELECT 1")
    for name in ("idle", "asking", "reading"):
        other = site.connect(name)
        assert other.acquire_lock("job", timeout=60)
        other.execute("CREATE TABLE never (a)")
    with pytest.raises(LockLost):
        idle.execute("SELECT 1")


@pytest.mark.release
@pytest.mark.root
def test_a_client_that_pauses_keeps_its_connection(site):
    idle, reading = site.connect("idle"), site.connect("reading")
    idle.execute("CREATE TABLE t (a)")
    rows = reading.execute(f"{ROWS} LIMIT {MANY}")
    for name in ("once", "twice"):
        site.outlast_the_limit(name)
    assert len(rows.fetchall()) == MANY
    idle.commit()


@pytest.mark.release
@pytest.mark.root
def test_clients_stay_connected_to_a_paused_member_with_full_socket_buffers(site):
    connections = [site.connect(driver, driver, autocommit=True) for driver in ("sync", "aio")]
    for each in connections:
        each.execute("CREATE TABLE t (a)")
    with socket.socket() as clock, ThreadPoolExecutor() as threads:
        # The system ends this one, which is as full, some time after the limit.
        clock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(SILENCE + 2) * 1000)
        site.node.pause()
        try:
            insert = ("INSERT INTO t VALUES (?)", [bytes(20 << 20)])
            writes = [threads.submit(each.execute, *insert) for each in connections]
            clock.connect((site.network.host(1), 9001))
            with pytest.raises(TimeoutError):
                clock.sendall(bytes(20 << 20))
        finally:
            site.node.resume()
        assert [each.result().rowcount for each in writes] == [1, 1]


@pytest.mark.release
@pytest.mark.root
def test_after_a_firewall_drop_reads_are_retried_and_writes_raise_commit_unknown(site):
    """Reads are repeated, also if `timeout` is the shorter limit; these writes are not."""
    drivers = ("sync", "aio")
    readers = [site.connect("a", driver) for driver in drivers]
    readers += [site.connect("a", driver, timeout=8, peer_timeout=30) for driver in drivers]
    writers = [site.connect("a", driver, autocommit=True, failover="raise") for driver in drivers]
    site.links.forget([1], clients=True)
    with ThreadPoolExecutor(6) as threads:
        reads = [threads.submit(each.execute, "SELECT 1") for each in readers]
        writes = [threads.submit(each.execute, "CREATE TABLE t (a)") for each in writers]
    assert [each.result().fetchall() for each in reads] == [[(1,)]] * 4
    assert [type(each.exception()) for each in writes] == [CommitUnknown] * 2
    site.links.heal()  # what was given up must not arrive now
    assert site.connect("a").execute("SELECT name FROM sqlite_master").fetchall() == []


def is_all_acknowledged():
    _, *rows = Path("/proc/thread-self/net/tcp").read_text().splitlines()
    return all(row.split()[4].startswith("00000000:") for row in rows)


@pytest.mark.release
@pytest.mark.root
def test_client_detects_a_member_that_vanishes_during_a_long_statement(site):
    """The request was acknowledged, so only keep-alive probes can tell."""
    connections = [site.connect("a", driver) for driver in ("sync", "aio")]
    for each in connections:
        each.execute("BEGIN")
    site.node.pause()
    with ThreadPoolExecutor() as threads:
        reads = [threads.submit(each.execute, "SELECT 1") for each in connections]
        wait_until(lambda: all(each.executor.session.is_unfinished for each in connections))
        wait_until(is_all_acknowledged)
        site.links.separate(0, 1)
    site.node.resume()
    assert [type(each.exception()) for each in reads] == [ConnectionLost] * 2
