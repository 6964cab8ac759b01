"""A member's name leads to another member, which has got its old IP address."""

from __future__ import annotations

import socket
from contextlib import ExitStack, closing
from itertools import chain, repeat
from types import SimpleNamespace

import pytest

from dqlite_dbapi import Client, OperationalError, parse_options
from dqlite_dbapi.network import dns_cache
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.protocol.health import WEIGHT_BITS, JoinState, Probe, Survey
from dqlite_dbapi.protocol.profile import Profile
from dqlite_dbapi.wire.responses import ListedMember, Metadata
from dqlite_node import App
from dqlite_node.addresses import Dialer
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica import catch_up
from dqlite_node.settings import Settings
from tests.support import raft
from tests.support.hosts import write
from tests.support.launchers import running_first
from tests.support.leaders import PATIENT
from tests.support.logins import OLD
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: A name server whose records are symbolic links.
RESOLVER = """
import os, socket
def resolve(host, *arguments, plain=socket.getaddrinfo, **options):
    if str(host).endswith(".test"):
        host = os.readlink(os.path.join({folder!r}, host))
    return plain(host, *arguments, **options)
socket.getaddrinfo = resolve
"""


class Pods:
    """Three members with host names and one port, each at the IP address that the test chooses."""

    def __init__(self, folder, port, secret, stack):
        self.addresses = [f"db{number}.test:{port}" for number in range(3)]
        self.apps = {}
        self.resolver = RESOLVER.format(folder=str(folder))
        self._folder, self._port, self._secret, self._stack = folder, port, secret, stack

    def name(self, number, host):
        (self._folder / "record").symlink_to(f"127.0.0.{host}")
        (self._folder / "record").replace(self._folder / f"db{number}.test")

    def start(self, number, host):
        self.apps[number] = App(
            self._folder / f"db{number}",
            self.addresses[number],
            self.addresses,
            bind_address=f"127.0.0.{host}:{self._port}",
            secret=self._secret,
            launcher=running_first(self.resolver),
            restart=0,
        )
        self._stack.callback(self.apps[number].close, 0)
        self.apps[number].start()


@pytest.fixture(params=[None, OLD], ids=["open", "secured"])
def pods(request, tmp_path, port, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", socket.getaddrinfo)  # to be put back
    monkeypatch.setattr(dns_cache, "GRACE", 60)
    with ExitStack() as stack:
        made = Pods(tmp_path, port, request.param, stack)
        exec(made.resolver, {})  # noqa: S102
        for number in range(3):
            made.name(number, 10 + number)
        for number in range(3):
            made.start(number, 10 + number)
        for app in made.apps.values():
            app.ready(60)
        yield made


def test_member_follows_again_after_a_peer_got_its_ip_address(pods, caplog):
    first, absent, moved = pods.addresses
    for number in (1, 2):
        pods.apps[number].close()
    pods.name(2, 11)
    pods.start(2, 11)
    pods.apps[2].ready(60)

    # The member that has moved reaches itself there, and the first one reaches it.
    leads_to = f"its address leads to another member, {moved}"
    wait_until(lambda: f"{absent} cannot be reached, trying again: {leads_to}" in caplog.text, 60)
    with pods.apps[0].client(timeout=60) as client:
        errors = {each.address: each.error for each in client.health(60).members}
        assert errors == {first: None, absent: leads_to, moved: None}
        assert client.verify(60).skipped == {absent: leads_to}

        pods.start(
            1, 13
        )  # it must not report itself as behind at the member that its name leads to
        pods.name(1, 13)
        pods.apps[1].ready(60)
        write(pods.apps[0], "after the move")
        wait_until(lambda: client.health(10).is_complete, 60, failure=client.health)
        assert not client.verify(60).skipped
    assert [app.node.crash for app in pods.apps.values()] == [None] * 3


@pytest.fixture
def dial(tmp_path):
    """The function with which a member that knows no others connects."""
    members = MemberList(Settings("127.0.0.1:2", "127.0.0.1:2", str(tmp_path), None, 1))
    return lambda address, member_id: wait_for_answer(Dialer(60, members.check), address, member_id)


def wait_for_answer(dialer, address, member_id):
    """Return the IP address of the new connection, or why the peer was refused."""

    def outcome():
        if (descriptor := dialer(address, member_id)) is not None:
            with socket.socket(fileno=descriptor) as connection:
                return connection.getpeername()[0]
        error = dialer.failures[address]
        return None if isinstance(error, OperationalError) else error.message  # as after a timeout

    found = []
    wait_until(lambda: found.append(outcome()) or found[-1], 60)
    return found[-1]


@pytest.fixture
def two_peers(make_node, port, tmp_path):
    """The members 11 and 12, at the IP addresses that end so."""
    for number in (11, 12):
        make_node(f"127.0.0.{number}:{port}", tmp_path / str(number), number).start()
    return f"peer.test:{port}"


def answer_with(monkeypatch, answers):
    """Let each look-up of a name give the next list of IP addresses."""
    plain = socket.getaddrinfo

    def resolve(host, *arguments, **options):
        hosts = [f"127.0.0.{each}" for each in answers()] if host == "peer.test" else [host]
        return [record for each in hosts for record in plain(each, *arguments, **options)]

    monkeypatch.setattr(dns_cache, "GRACE", 60)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)


def test_raft_gets_the_checked_ip_address_if_name_servers_disagree(two_peers, dial, monkeypatch):
    answers = chain([[11]], repeat([12]))
    answer_with(monkeypatch, lambda: next(answers))
    assert dial(two_peers, 11) == "127.0.0.11"
    assert "leads to another member, the id 12, at 127.0.0.12:" in dial(two_peers, 11)


def test_next_ip_address_of_a_name_is_tried_after_a_wrong_member(two_peers, dial, monkeypatch):
    answer_with(monkeypatch, lambda: [12, 11])
    assert "leads to another member" in dial(two_peers, 11)
    assert dial(two_peers, 11) == "127.0.0.11"


def test_member_does_not_report_a_stranger_as_behind(two_peers, tmp_path, monkeypatch):
    """Its own name leads to a member of no cluster, or of another one, and then to itself."""
    monkeypatch.setattr(catch_up, "TIMEOUT", 60)
    settings = Settings(two_peers, two_peers, str(tmp_path), None, 11)

    def weight_of(host):
        address = two_peers.replace("peer.test", f"127.0.0.{host}")
        with Client(address, timeout=60) as client:
            return client.describe(address).weight

    # Each member reports itself as behind at its start, until its first poll.
    wait_until(lambda: weight_of(11) == weight_of(12) == 0, 60)
    host = 12
    answer_with(monkeypatch, lambda: [host])
    weights = []
    for host in (12, 11):
        catch_up.CatchUp(settings, MemberList(settings), 11, lambda: None).begin()
        weights.append(weight_of(host))
    assert weights == [0, JoinState.BEHIND << WEIGHT_BITS]


def test_health_does_not_take_a_spare_without_a_list_for_a_voter():
    listed = tuple(ListedMember(n, f"db{n}:1", role) for n, role in enumerate([0, 0, 2], 1))
    survey = Survey(["db1:1"])
    survey.add(Probe("db1:1", "db1:1", listed, Metadata(0, 0), profile=Profile(id=1)))
    for address in ("db2:1", "db3:1"):
        survey.add(Probe(address, metadata=Metadata(0, 0), profile=Profile(id=3)))
    errors = [each.error for each in survey.health().members]
    assert errors == [None, "its address leads to another member, db3:1", None]


def test_checked_address_keeps_the_scope_of_a_link_local_one():
    io = SyncIO(parse_options("db2:9001"))
    peer = ("fe80::2", 9001, 0, socket.if_nametoindex("lo"))
    io._address, io._socket = "db2:9001", SimpleNamespace(getpeername=lambda: peer)
    numeric, io._socket = io.numeric_address, None
    assert dns_cache.resolve(numeric)[0].sockaddr == peer


def test_member_refuses_a_connection_with_its_own_id(make_node):
    """Its own AppendEntries would make a leader abort."""
    node = make_node(restart=0, **PATIENT)
    node.start()
    with Client(node.address, timeout=60) as client, socket.create_server(("127.0.0.1", 0)) as own:
        client.leader()
        with closing(raft.connect_as(node.id, own, node.address)) as connection:
            connection.settimeout(60)
            assert connection.recv(1) == b""
        assert client.leader() == node.address
    assert node.crash is None
