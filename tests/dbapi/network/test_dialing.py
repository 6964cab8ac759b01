"""Host names: their addresses side by side, and name servers that are slow or down."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
import time
import uuid
from contextlib import closing

import pytest

from dqlite_dbapi import ConnectionLost, NoLeader
from dqlite_dbapi.network import dialing, dns_cache
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import parse, split_address
from dqlite_dbapi.protocol import health
from dqlite_node import App
from tests.support.pools import sockets
from tests.support.ports import reserve_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DOWN = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
UNKNOWN = socket.gaierror(socket.EAI_NONAME, "Name or service not known")


class NameServer:
    """Answers for one new name with `answer`: addresses or an error; once `is_up` is set."""

    def __init__(self):
        self.address = f"{uuid.uuid4().hex}.test:1"
        self.answer = UNKNOWN
        self.is_up = threading.Event()
        self.is_up.set()
        self.questions = 0
        self._usual = socket.getaddrinfo

    def __call__(self, host, *arguments, **options):
        if not self.address.startswith(f"{host}:"):
            return self._usual(host, *arguments, **options)
        self.questions += 1
        self.is_up.wait()
        if isinstance(self.answer, Exception):
            raise self.answer
        places = map(split_address, self.answer)
        families = {True: socket.AF_INET6, False: socket.AF_INET}
        return [(families[":" in each[0]], socket.SOCK_STREAM, 6, "", each) for each in places]

    def order(self):
        return [
            "{}:{}".format(*each.sockaddr) for each in dns_cache.name_of(self.address).targets()
        ]


@pytest.fixture
def server(monkeypatch):
    made = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", made)
    yield made
    made.is_up.set()


@pytest.fixture
def reach(driver_connect, server, database):
    def connect(**options):
        with closing(driver_connect(server.address, database, **options)) as connection:
            assert connection.execute("SELECT 1").fetchone() == (1,)

    return connect


@pytest.fixture
def listener():
    """An address that accepts connections and never answers, like a frozen member."""
    with socket.create_server(("127.0.0.1", 0)) as made:
        yield "{}:{}".format(*made.getsockname())


def dialled(server):
    with dialing.connect(server.address, 60) as connected:
        return "{}:{}".format(*connected.getpeername())


def test_an_address_that_does_not_respond_is_tried_last_from_then_on(server, reach, single, full):
    server.answer = [full, *single.addresses]
    reach()
    assert server.order() == [*single.addresses, full]


def test_losing_connection_attempts_are_closed(server, full, listener):
    server.answer = [full, "127.0.0.1:1", listener]
    before = sockets()
    assert dialled(server) == listener
    wait_until(lambda: sockets() <= before)


def test_a_slow_address_goes_on_while_the_next_one_is_tried(server):
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as slow,
        socket.create_connection(slow.getsockname()),  # fills its queue
    ):
        server.answer = ["{}:{}".format(*slow.getsockname()), "127.0.0.1:1"]
        dns_cache.resolve(server.address)
        with closing(dialing.Dial(server.address, 60, lambda: None)) as dial:
            wait_until(lambda: dial.advance() is None and dial.sockets and dial.pause > 1)
            slow.accept()[0].close()
            while (connected := dial.advance()) is None:
                dialing.settled(dial.sockets, 1)
        with connected:
            assert connected.getpeername() == slow.getsockname()


def test_ipv6_and_ipv4_addresses_alternate(server, listener):
    server.answer = ["[::1]:1", "[::1]:2", "127.0.0.1:1", listener]
    dns_cache.resolve(server.address)
    assert server.order() == ["::1:1", "127.0.0.1:1", "::1:2", listener]


@pytest.mark.release
def test_connect_succeeds_if_the_first_address_of_a_name_hangs(server, reach, single, listener):
    server.answer = [listener, *single.addresses]
    reach(connect_timeout=30)


# With `hosts: files dns myhostname`, glibc reports a name server that is down as an unknown name.
@pytest.mark.parametrize("error", [DOWN, UNKNOWN], ids=["down", "unknown"])
def test_cached_addresses_are_used_while_dns_fails(server, listener, error):
    server.answer = [listener]
    assert dialled(server) == listener
    server.answer = error
    assert [dialled(server), dialled(server)] == [listener, listener]
    assert dns_cache.resolve(server.address)


def test_connections_share_one_hanging_dns_lookup(server, reach, single):
    server.answer = single.addresses
    reach()
    server.is_up.clear()
    before = server.questions
    for _ in range(3):
        dialled(server)
    reach()
    assert server.questions == before + 1


def test_a_host_that_has_moved_is_followed(server, full, listener):
    server.answer = [full]
    dns_cache.resolve(server.address)
    server.answer = [listener]
    assert dialled(server) == listener
    assert server.order() == [listener]


def test_error_at_a_cached_address_mentions_the_dns_failure(server):
    server.answer = ["127.0.0.1:1"]
    dns_cache.resolve(server.address)
    server.answer = UNKNOWN
    dns_cache.resolve(server.address)
    with pytest.raises(ConnectionLost, match=r"refused .*the host name does not resolve"):
        dialled(server)


def test_another_cluster_at_the_old_address_of_a_name_is_not_used(server, reach, tmp_path):
    with reserve_port() as reserved:
        port = reserved.getsockname()[1]
    # The member lists itself by this name, which its own process can always resolve.
    server.address, address = f"localhost:{port}", f"127.0.0.1:{port}"
    server.answer = [address]
    with App(tmp_path / "first", server.address, [server.address], bind_address=address):
        reach()
    server.answer = UNKNOWN
    dns_cache.resolve(server.address)
    with App(tmp_path / "second", server.address, [server.address], bind_address=address):
        with pytest.raises(NoLeader, match="its last address is another cluster's"):
            reach(connect_timeout=2)
        server.answer = [address]
        reach()


def test_unknown_host_name_raises_connection_lost(server):
    with pytest.raises(ConnectionLost, match="not known"):
        dns_cache.resolve(server.address)
    with pytest.raises(ConnectionLost, match="not known"):
        dialled(server)


def test_hanging_dns_lookup_does_not_block_other_members(driver_connect, server, single, database):
    server.is_up.clear()
    with closing(driver_connect([server.address, *single.addresses], database)) as connection:
        assert connection.server.address == single.addresses[0]


def test_connect_timeout_covers_the_dns_lookup(server, reach):
    server.is_up.clear()
    with pytest.raises(NoLeader, match="the host name was not resolved within"):
        reach(connect_timeout=0.2)


def test_health_check_reports_a_dns_timeout(server):
    server.is_up.clear()
    probe = health.probe(server.address, time.monotonic() + 0.1, time.monotonic, print)
    with closing(SyncIO(parse(server.address))) as runner:
        assert "not resolved within 0.0" in runner.run(probe).error


def test_dns_lookup_works_when_no_thread_can_start(server, listener, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(dns_cache, "begin", refuse)
    server.answer = [listener]
    assert dialled(server) == listener


LISTENER = """
import os, socket, sys
os.setuid(65534)
listener = socket.socket(socket.AF_UNIX)
listener.bind("\\0" + sys.argv[1][1:])
listener.listen()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.root
@pytest.mark.parametrize("owner", [65534, 1000])
def test_private_socket_with_a_listener_of_another_user_is_refused(owner):
    address = f"@dqlite-{owner}-00000000-{uuid.uuid4().hex[:12]}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", LISTENER, address], **pipes) as listener:
        assert listener.stdout.readline()
        if owner == 65534:
            dialing.connect(address, 30).close()
        else:
            with pytest.raises(ConnectionLost, match="user 65534 listens there"):
                dialing.connect(address, 30)
