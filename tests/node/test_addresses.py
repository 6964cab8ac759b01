from __future__ import annotations

import fcntl
import logging
import os
import socket
import time

import pytest

from dqlite_dbapi import Timeout
from dqlite_dbapi.options import split_address
from dqlite_node import ClusterError, NodeError
from dqlite_node.addresses import Dialer, check_address, check_advertised, numeric_address


def allow(address, _member_id):
    """Let the dialler connect to any peer."""
    return address


@pytest.fixture(params=["127.0.0.1", "::1"])
def listener(request):
    family = socket.AF_INET6 if ":" in request.param else socket.AF_INET
    with socket.create_server((request.param, 0), family=family) as server:
        yield server


def address_of(server):
    host, port = server.getsockname()[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@pytest.fixture
def deaf():
    """A listening socket whose backlog is full: connecting to it hangs."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        waiting = []
        for _ in range(4):
            each = socket.socket()
            each.setblocking(False)
            each.connect_ex(server.getsockname())
            waiting.append(each)
        yield address_of(server)
        for each in waiting:
            each.close()


@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("10.0.0.1:9001", ("10.0.0.1", 9001)),
        ("db1.example.org:1", ("db1.example.org", 1)),
        ("[::1]:65535", ("::1", 65535)),
        ("[fe80::1%eth0]:80", ("fe80::1%eth0", 80)),
    ],
)
def test_valid_addresses_split_into_host_and_port(address, parts):
    assert split_address(check_address(address)) == parts


@pytest.mark.parametrize(
    "address", ["", "host", "host:", "host:x", "host:0", "host:65536", "::1:80", "[::1]", "[::1]80",
                "[host]:1", "h:1:2", "host:-1", "host:²", "@name"]
)  # fmt: skip
def test_malformed_addresses_are_refused(address):
    with pytest.raises(NodeError):
        check_address(address)


@pytest.mark.parametrize("address", ["0.0.0.0:1", "[::]:1", ":1", "*:1"])
def test_advertising_a_wildcard_address_is_refused_with_a_hint(address):
    with pytest.raises(NodeError) as caught:
        check_advertised(address)
    assert caught.value.hint


@pytest.mark.parametrize(
    ("address", "numeric"),
    [
        ("localhost:7", "127.0.0.1:7"),
        ("0.0.0.0:7", "0.0.0.0:7"),
        ("[::1]:7", "[::1]:7"),
        ("@name", "@name"),
    ],
)
def test_addresses_are_converted_to_numeric_form(address, numeric):
    assert numeric_address(address) == numeric


def test_dialled_socket_is_blocking_with_nodelay_and_cloexec(listener):
    descriptor = Dialer(2.0, allow)(address_of(listener), 2)
    with socket.socket(fileno=descriptor) as ours, listener.accept()[0]:
        assert ours.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert os.get_blocking(descriptor)
        assert fcntl.fcntl(descriptor, fcntl.F_GETFD) & fcntl.FD_CLOEXEC


def test_dialer_resolves_host_names():
    with socket.create_server(("127.0.0.1", 0)) as server:
        descriptor = Dialer(2.0, allow)(f"localhost:{server.getsockname()[1]}", 2)
        assert descriptor is not None
        os.close(descriptor)


def test_dial_failure_is_recorded_and_logged_once(port, own_log):
    own_log.set_level(logging.INFO, "dqlite_node")
    dial = Dialer(2.0, allow)
    address = f"127.0.0.1:{port}"
    assert [dial(address, 2), dial(address, 2)] == [None, None]
    assert "Connection refused" in str(dial.failures[address])
    assert len(own_log.records) == 1
    with socket.create_server(("127.0.0.1", port)):
        os.close(dial(address, 2))
    assert not dial.failures
    assert dial(address, 2) is None
    assert [record.levelno for record in own_log.records] == [30, 20, 30]


def test_wrong_peer_is_not_asked_again_at_each_attempt(monkeypatch):
    monkeypatch.setattr("dqlite_node.addresses.REFUSAL_PAUSE", 3600)
    asked = []

    def refuse(_address, member_id):
        asked.append(member_id)
        raise ClusterError("its address leads to another member")

    dial = Dialer(2.0, refuse)
    assert [dial("db2:9001", member_id) for member_id in (2, 2, 2, 5)] == [None] * 4
    assert asked == [2, 5]


@pytest.mark.parametrize("address", ["nonsense", "no-such-host.invalid:1", "\0:1"])
def test_dialer_returns_none_instead_of_raising(address):
    dial = Dialer(2.0, allow)
    assert dial(address, 2) is None
    assert address in dial.failures


def test_dialer_times_out_on_an_unresponsive_peer(deaf):
    dial = Dialer(0.2, allow)
    started = time.monotonic()
    assert dial(deaf, 2) is None
    assert time.monotonic() - started < 10
    assert isinstance(dial.failures[deaf], Timeout)
