"""The gate in front of a fake libdqlite; test_secured.py has tests with real members."""

from __future__ import annotations

import dataclasses
import os
import select
import socket
import ssl
import struct
import threading
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from dqlite_dbapi import tls_context
from dqlite_dbapi.errors import CERTIFICATE_NEEDED
from dqlite_dbapi.network.sockets import is_readable
from dqlite_node import NodeError
from dqlite_node.gate.gate import Gate
from dqlite_node.gate.tls import Keyring, TLSFiles
from tests.node.gate.test_request_filter import HELLO, connect, header, message
from tests.support.echo import EchoEngine
from tests.support.fakeserver import FakeServer, hang_up

pytestmark = [pytest.mark.slow, pytest.mark.versions]

LEADER = HELLO + message(0)
FAILURE = 0


@pytest.fixture
def echo():
    served = EchoEngine()
    yield served
    served.close()


@pytest.fixture
def make_gate(echo, port, certificates):
    gates = []

    def make(files=None, handshake_timeout=60.0):
        address = f"127.0.0.1:{port}"
        gate = Gate(
            Keyring(files or certificates.member(), address),
            address,
            30.0,
            lambda _address: None,
            handshake_timeout=handshake_timeout,
        )
        gates.append(gate)
        gate.bind(address)
        gate.listen(echo.name)
        return gate

    yield make
    for gate in gates:
        gate.close()


@pytest.fixture
def dial(certificates, port):
    """Connect with a named pair; the sockets are closed when the test ends."""
    opened = []

    def connect_as(name="client", context=None):
        raw = socket.create_connection(("127.0.0.1", port), timeout=30)
        opened.append(raw)
        files = certificates.member(name)
        context = context or tls_context(ca=certificates.path("ca.pem"), cert=files.cert,
                                         key=files.key)  # fmt: skip
        peer = context.wrap_socket(raw, server_hostname="127.0.0.1")
        opened.append(peer)
        return peer

    yield connect_as
    for each in opened:
        each.close()


def read(peer, size):
    got = b""
    while len(got) < size:
        chunk = peer.recv(65536)
        if not chunk:
            break
        got += chunk
    return got


def exchange(peer, sent):
    """Send and read in turns: two threads must not share a TLS socket."""
    peer.setblocking(False)
    got, waiting, give_up = b"", memoryview(sent), time.monotonic() + 60
    while len(got) < len(sent) and time.monotonic() < give_up:
        with suppress(ssl.SSLWantReadError, ssl.SSLWantWriteError):
            waiting = waiting[peer.send(waiting[:16384]) :] if waiting else waiting
        with suppress(ssl.SSLWantReadError, BlockingIOError):
            got += peer.recv(65536)
            continue
        select.select([peer], [peer] if waiting else [], [], 1)
    peer.settimeout(30)
    return got


def rest(peer):
    """Return everything until the gate closes the connection, which must not take long."""
    got = b""
    try:
        while chunk := peer.recv(65536):
            got += chunk
    except (ssl.SSLError, ConnectionError):
        pass
    return got


def test_bytes_pass_both_ways(make_gate, dial):
    make_gate()
    peer = dial()
    assert peer.version() == "TLSv1.3"
    peer.sendall(LEADER)
    assert read(peer, len(LEADER)) == LEADER
    for size in (1, 1000, 300_000):
        sent = header(size, 8) + os.urandom(8 * size)
        assert exchange(peer, sent) == sent


def test_bytes_one_by_one(make_gate, dial):
    make_gate()
    peer = dial()
    for byte in LEADER + message(16):
        peer.sendall(bytes([byte]))
    assert read(peer, len(LEADER) + 16) == LEADER + message(16)


def test_a_peer_that_does_not_read_holds_up_nobody(make_gate, dial):
    make_gate()
    lazy, other = dial(), dial()
    lazy.settimeout(0.5)
    with pytest.raises((TimeoutError, ssl.SSLWantWriteError)):
        lazy.sendall(HELLO + header(2**24, 8) + bytes(2**26))
    other.sendall(LEADER)
    assert read(other, len(LEADER)) == LEADER  # while `lazy` is open, and still does not read


def test_a_peer_that_hangs_up_ends_no_other_connection(make_gate, dial):
    """The gate's last words to it fail, and OpenSSL keeps that error for the whole thread."""
    make_gate()
    slow, last, *rude = peers = [dial() for _ in range(12)]
    for peer in peers:
        assert exchange(peer, LEADER) == LEADER
    for peer in rude:
        hang_up(peer)
    socket.socket.send(slow, b"\x17")  # begins a record, so the gate has to wait for the rest
    for _ in range(3):  # turns of the gate's loop
        assert exchange(last, message(0)) == message(0)
    assert not is_readable(slow.fileno())


@pytest.mark.parametrize("name", ["other/client", "expired"])
def test_certificates_that_are_refused(make_gate, dial, echo, name):
    make_gate()
    with pytest.raises((ssl.SSLError, ConnectionError)):  # noqa: PT012 - TLS 1.3 tells late
        peer = dial(name)
        peer.sendall(LEADER)
        assert peer.recv(1) != b""
    assert not echo.got


def test_no_certificate(make_gate, dial, certificates, echo):
    make_gate()
    with pytest.raises(ssl.SSLError, match=r"(?i)certificate"):  # noqa: PT012
        peer = dial(context=tls_context(ca=certificates.path("ca.pem")))
        peer.sendall(LEADER)
        peer.recv(1)
    assert not echo.got


def test_old_tls(make_gate, dial, certificates):
    make_gate()
    files = certificates.member("client")
    context = tls_context(ca=files.ca, cert=files.cert, key=files.key)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    peer = dial(context=context)
    peer.sendall(LEADER)
    assert read(peer, len(LEADER)) == LEADER
    context.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.warns(DeprecationWarning, match="TLSv1_1"):
        context.minimum_version = ssl.TLSVersion.TLSv1_1
    with pytest.warns(DeprecationWarning, match="TLSv1_1"):
        context.maximum_version = ssl.TLSVersion.TLSv1_1
    with pytest.raises(ssl.SSLError):
        dial(context=context)


def test_a_plain_client(make_gate, port, echo):
    make_gate()
    with socket.create_connection(("127.0.0.1", port), timeout=30) as raw:
        raw.sendall(LEADER)
        assert struct.unpack_from("<Q", rest(raw), 8) == (CERTIFICATE_NEEDED,)
    assert not echo.got


def test_a_stalled_handshake(make_gate, port):
    make_gate(handshake_timeout=0.3)
    with socket.create_connection(("127.0.0.1", port), timeout=30) as raw:
        raw.sendall(b"\x16\x03\x01")
        started = time.monotonic()
        assert rest(raw) == b""
        assert time.monotonic() - started < 5


@pytest.mark.parametrize("begin", [b"", b"\x16\x03\x01\x02\x00\x01"], ids=["silent", "half"])
def test_stalled_handshakes_do_not_keep_members_out(make_gate, port, dial, begin, monkeypatch):
    monkeypatch.setattr("dqlite_node.gate.gate.HANDSHAKES", (32, 32))
    make_gate()
    stalled = [socket.create_connection(("127.0.0.1", port)) for _ in range(40)]
    for each in stalled:
        each.sendall(begin)
    peer = dial()
    peer.sendall(LEADER)
    assert read(peer, len(LEADER)) == LEADER
    for each in stalled:
        each.close()


def test_a_slow_handshake_holds_up_no_connection(make_gate, dial, certificates):
    is_slow, is_begun, may_end = (threading.Event() for _ in range(3))

    class Files(TLSFiles):
        def server_context(self):
            context = super().server_context()
            context.sni_callback = hold
            return context

    def hold(*_arguments):
        if is_slow.is_set():
            is_begun.set()
            may_end.wait(60)

    files = certificates.member()
    make_gate(Files(files.ca, files.cert, files.key))
    peer = dial()
    is_slow.set()
    slow = threading.Thread(target=dial)
    slow.start()
    assert is_begun.wait(30)
    peer.sendall(LEADER)
    try:
        assert read(peer, len(LEADER)) == LEADER
    finally:
        may_end.set()
        slow.join()


@pytest.mark.parametrize(
    "stream",
    [
        struct.pack("<Q", 7),
        HELLO + header(0, 0),
        HELLO + header(0xFFFFFFFF, 0),
        HELLO + message(99),
        HELLO + message(18, struct.pack("<Q", 1)),
        HELLO + message(16, struct.pack("<Q", 2)),
        HELLO + message(3, b":memory:" + bytes(24)),
    ],
    ids=range(7),
)
def test_malformed_frames_are_cut_before_the_engine(make_gate, dial, echo, stream):
    make_gate()
    peer = dial("member")
    peer.sendall(stream)
    assert rest(peer) == b""
    assert not echo.got


@pytest.mark.parametrize("name", ["client", "backup", "operator"])
def test_only_a_member_may_connect_for_raft(make_gate, dial, echo, name):
    make_gate()
    peer = dial(name)
    peer.sendall(HELLO + connect())
    answer = rest(peer)
    assert answer[4] == FAILURE
    assert struct.unpack_from("<Q", answer, 8) == (23,)
    assert not echo.got


@pytest.mark.parametrize(
    ("name", "node_id", "address", "passes"),
    [
        ("member", 2, "127.0.0.1:9002", True),
        ("member", 2, "[::1]:9002", True),
        ("member", 2, "10.0.0.9:9002", False),
        ("member", 2, "nonsense", False),
        ("numbered", 2, "127.0.0.1:9002", True),
        ("numbered", 3, "127.0.0.1:9002", False),
        ("misnumbered", 2, "127.0.0.1:9002", False),
        ("elsewhere", 2, "127.0.0.1:9002", False),
        ("elsewhere", 2, "elsewhere.example:1", True),
    ],
)
def test_a_member_connects_as_itself_only(make_gate, dial, echo, name, node_id, address, passes):
    make_gate()
    peer = dial(name)
    stream = HELLO + connect(node_id, address) + bytes(16)
    peer.sendall(stream)
    if passes:
        assert read(peer, len(stream)) == stream
    else:
        assert rest(peer)[4] == FAILURE
        assert not echo.got


@pytest.mark.parametrize(("role", "passes"), [(None, False), ("member", True)])
def test_certificates_without_roles(make_gate, dial, certificates, role, passes, tmp_path):
    bare = certificates.bare(tmp_path)
    make_gate(dataclasses.replace(certificates.member(default_role=role), ca=bare.ca))
    context = tls_context(ca=bare.ca, cert=bare.cert, key=bare.key)
    peer = dial(context=context)
    stream = HELLO + connect()
    peer.sendall(stream)
    if passes:
        assert read(peer, len(stream)) == stream
    else:
        assert rest(peer)[4] == FAILURE


def test_the_end_of_the_engine_is_passed_on(make_gate, dial, echo):
    make_gate()
    peer = dial()
    peer.sendall(LEADER)
    read(peer, len(LEADER))
    echo.hang_up()
    assert rest(peer) == b""


def test_new_certificates_without_a_restart(make_gate, dial, certificates, tmp_path, eventually):
    gate = make_gate(certificates.copy(tmp_path / "own"))
    before = dial()
    serial = before.getpeercert()["serialNumber"]
    certificates.replace(tmp_path / "own", "ending")
    gate.refresh()
    eventually(lambda: dial().getpeercert()["serialNumber"] != serial)
    before.sendall(LEADER)
    assert read(before, len(LEADER)) == LEADER


def test_files_are_looked_at_without_being_told(
    make_gate, dial, certificates, tmp_path, eventually
):
    make_gate(certificates.copy(tmp_path / "own"))
    serial = dial().getpeercert()["serialNumber"]
    certificates.replace(tmp_path / "own", "ending")
    eventually(lambda: dial().getpeercert()["serialNumber"] != serial)


def is_echoed(peer):
    peer.sendall(message(16))
    return read(peer, 16) == message(16)


def test_a_removed_authority_ends_its_connections_only(make_gate, dial, certificates, tmp_path):
    """Both authorities have the same name. The third connection is one that the gate has made."""
    files = certificates.copy(tmp_path / "own")
    ours, others = (
        Path(certificates.path(each)).read_text() for each in ("ca.pem", "other/ca.pem")
    )
    Path(files.ca).write_text(others + ours)
    gate = make_gate(files)
    kept, stolen = dial(), dial("other/client")
    for peer in (kept, stolen):
        assert exchange(peer, LEADER) == LEADER
    context, false_member = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        certificates.member("other/member"),
    )
    context.load_cert_chain(false_member.cert, false_member.key)
    with (
        FakeServer(rest, context) as server,
        socket.socket(fileno=gate.dial(server.address)) as raft,
    ):
        raft.settimeout(30)
        Path(files.ca).write_text(ours)
        assert rest(stolen) == rest(raft) == b""
    assert is_echoed(kept)


def test_an_expired_certificate_ends_its_connections(make_gate, dial, monkeypatch, caplog):
    make_gate()
    kept, ending = dial(), dial("ending")
    for peer in (kept, ending):
        assert exchange(peer, LEADER) == LEADER
    assert caplog.text.count("its certificate, or its authority, expires in 6 days") == 1
    later = SimpleNamespace(time=lambda: time.time() + 8 * 86400)
    monkeypatch.setattr("dqlite_node.gate.tls.time", later)
    assert rest(ending) == b""
    assert is_echoed(kept)


# -- dialling


def test_the_dialled_end_is_plain(make_gate, certificates, port):
    gate = make_gate()
    descriptor = gate.dial(f"127.0.0.1:{port}")
    with socket.socket(fileno=descriptor) as plain:
        plain.settimeout(30)
        assert os.get_blocking(descriptor) or plain.gettimeout()
        plain.sendall(HELLO + connect())
    assert not gate.dial.failures


@pytest.mark.parametrize("name", ["elsewhere", "expired", "client", "other/member"])
def test_peers_that_are_not_believed(make_gate, certificates, name):
    gate = make_gate()
    files = certificates.member(name)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    with FakeServer(lambda _: None, context) as peer:
        assert gate.dial(peer.address) is None
        assert isinstance(gate.dial.failures[peer.address], ssl.SSLCertVerificationError)


def test_a_plain_peer_is_not_dialled(make_gate):
    gate = make_gate()

    def silent(connection):
        connection.recv(65536)
        connection.sendall(b"SSH-2.0\r\n\r\n")

    with FakeServer(silent) as peer:
        assert gate.dial(peer.address) is None
        assert peer.address in gate.dial.failures


def test_nothing_is_left_over(make_gate, dial, eventually):
    gate = make_gate()
    dial().sendall(LEADER)
    held = len(os.listdir("/proc/self/fd"))
    gate.close()
    gate.close()
    assert len(os.listdir("/proc/self/fd")) < held
    assert gate.dial("127.0.0.1:1") is None
    assert not [each for each in threading.enumerate() if "gate" in each.name]


def test_a_taken_port(make_gate, echo, certificates):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        gate = Gate(Keyring(certificates.member(), address), address, 2.0, lambda _address: None)
        with pytest.raises(NodeError):
            gate.bind(address)
        gate.close()
