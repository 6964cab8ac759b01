"""A member's client keeps its connections, but only those that still tell the truth."""

from __future__ import annotations

import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from dqlite_dbapi import AuthenticationError, Client, Error, NodeInfo, Role, Timeout
from dqlite_dbapi.network import dialing, dns_cache
from dqlite_dbapi.protocol.health import HALTED, WEIGHT_BITS, JoinState
from dqlite_node.cluster import member_list
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.peer_client import PeerClient, PeerIdentity
from dqlite_node.process import stub_server
from dqlite_node.process.stub_file_server import StubFiles
from dqlite_node.process.stub_server import StubServer
from dqlite_node.settings import Settings

pytestmark = pytest.mark.slow

OLD, NEW = "o" * 32, "n" * 32


@pytest.fixture
def peer(make_node):
    node = make_node()
    node.start()
    with Client(node.address, timeout=60) as client:
        client.leader()
    return node


@pytest.fixture
def listing(tmp_path):
    """Return the list of a member whose peers have these addresses."""

    def make(*addresses, **options):
        known = MemberList(
            Settings("127.0.0.1:2", "127.0.0.1:2", str(tmp_path), None, 1, **options)
        )
        known.store([NodeInfo(n, each, Role.VOTER, False) for n, each in enumerate(addresses, 1)])
        return known

    return make


@pytest.fixture
def opened(peer, monkeypatch):
    """The sockets that have been connected to `peer`."""
    sockets, connect = [], dialing.connect

    def record(address, *arguments):
        connected = connect(address, *arguments)
        if address == peer.address:
            sockets.append(connected)
        return connected

    monkeypatch.setattr(dialing, "connect", record)
    return sockets


def test_one_connection_serves_until_the_peer_is_removed(peer, listing, opened):
    known = listing()
    known.store([NodeInfo(peer.id, peer.address, Role.VOTER, False)])
    for timeout in (30, 60):
        client = known.client(timeout, [peer.address])
        assert client.profile(peer.address).id == peer.id
        assert client.files(peer.address)
        assert client.health(timeout).leader == peer.address
    assert [each.fileno() >= 0 for each in opened] == [True]
    known.store([])
    assert client.inspect(peer.address).id == peer.id
    assert [each.fileno() for each in opened] == [-1, -1]


def test_a_frozen_peer_holds_up_no_other_call(peer, listing, opened, eventually):
    """And its late answer is not taken for that to the next question."""
    known = listing(peer.address)
    peer.pause()
    with ThreadPoolExecutor() as pool:
        try:
            patient = pool.submit(known.client(120).inspect, peer.address)
            eventually(lambda: opened)
            with pytest.raises(Timeout):
                known.client(0.05).profile(peer.address)
            assert not patient.done()
        finally:
            peer.resume()
        assert patient.result().id == peer.id
    peer.pause()
    with pytest.raises(Timeout):
        known.client(0.05).files(peer.address)
    peer.resume()
    assert {each.fileno() for each in opened} == {-1}
    assert known.client(60).inspect(peer.address).id == peer.id


def test_a_host_name_that_has_moved_is_followed(peer, listing, monkeypatch):
    """Even while the old machine answers: Raft would connect to the new one."""
    monkeypatch.setattr(dns_cache, "GRACE", 60)
    port, resolve, host = peer.address.rpartition(":")[2], socket.getaddrinfo, ["127.0.0.1"]
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *a, **k: resolve(host[0], *a, **k))
    address = f"moving.test:{port}"
    client = listing(address).client(60)
    assert client.inspect(address).id == peer.id
    with socket.socket() as refusing:
        host[0] = "127.0.0.2"
        refusing.bind((host[0], int(port)))
        with pytest.raises(Error, match="refused"):
            client.inspect(address)


def test_peer_client_reconnects_when_the_member_replaces_its_stub_server(make_node, listing):
    node, stub = make_node(), StubServer(HALTED, 0)
    client = listing(node.address).client(60)
    stub.bind(node.address)
    stub.start()
    assert client.describe(node.address).weight == HALTED
    stub.stop()
    stub.close()
    node.start()
    assert client.inspect(node.address).id == node.id


def test_the_files_of_a_damaged_member_are_read_on_one_connection(listing, tmp_path, monkeypatch):
    monkeypatch.setattr(stub_server, "IDLE_TIMEOUT", 60)
    address = f"@lending-{uuid.uuid4()}"
    client = listing(address).client(60)
    (tmp_path / "open-1").write_bytes(b"entry")
    with ExitStack() as stack:
        stub = StubServer(JoinState.BEHIND << WEIGHT_BITS, 0, files=StubFiles(tmp_path))
        stub.bind(address)
        stack.callback(stub.close)
        stub.start()
        stack.callback(stub.stop)
        assert client.files(address) == {"open-1": 5}
        monkeypatch.delattr(dialing, "connect")
        parts = []
        client.read_file(address, "open-1", 0, 5, parts.append)
        assert parts == [b"entry"]


def test_identity_check_uses_a_new_connection(peer, listing, opened, monkeypatch):
    """As Raft will: a proxy may lead to another cluster by now, and keep its old connections."""
    monkeypatch.setattr(member_list, "PEER_TIMEOUT", 60)
    known = listing()
    known.store([NodeInfo(peer.id, peer.address, Role.VOTER, False)])
    known.client(60).inspect(peer.address)
    known.check(peer.address, peer.id)
    assert [each.fileno() >= 0 for each in opened] == [True, False]


def test_identity_check_does_not_overwrite_a_newer_member_list(peer, listing, monkeypatch):
    known = listing()
    known.store([NodeInfo(peer.id, "127.0.0.1:2", Role.VOTER, False)])
    listed = [*known.members, NodeInfo(7, peer.address, Role.VOTER, False)]
    monkeypatch.setattr(member_list, "PEER_TIMEOUT", 60)
    found = PeerIdentity(7, (), peer.address)
    monkeypatch.setattr(PeerClient, "identify", lambda *_: known.store(listed) or found)
    known.check(peer.address, 7)
    assert known.members == listed


def test_peer_client_follows_a_rotated_secret(make_node, listing, tmp_path):
    """A peer that knows only the old one is no longer believed."""
    own, theirs = tmp_path / "own", tmp_path / "theirs"
    for file in (own, theirs):
        file.write_text(OLD)
    node = make_node(secret_file=theirs)
    node.start()
    client = listing(node.address, secret_file=str(own)).client(60)
    assert client.inspect(node.address).id == node.id
    own.write_text(NEW)
    with pytest.raises(AuthenticationError):
        client.inspect(node.address)
    theirs.write_text(NEW)
    for _ in range(2):  # the second restart closes a kept connection
        node.stop()
        node.start()
        assert client.inspect(node.address).id == node.id
