"""The tunnel, and what each runner makes of the bytes that come through it, or beside it."""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
import tracemalloc
from contextlib import closing, suppress

import pytest

import dqlite_dbapi
from dqlite_dbapi import tls_context
from dqlite_dbapi.errors import CertificateError, ConnectionLost, Timeout
from dqlite_dbapi.network import sync_io
from dqlite_dbapi.network.async_io import AsyncIO
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.network.tunnel import RECORD, TLS_CHUNK, Tunnel
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol.effects import Into, Limit, Open
from dqlite_dbapi.wire.constants import Response
from dqlite_dbapi.wire.rows import decode_answer
from tests.support.fakeserver import FakeServer, secured
from tests.support.flows import ScriptedCluster, message, text
from tests.support.twins import Watchless
from tests.support.waiting import wait_until

pytestmark = pytest.mark.versions

PATIENCE = 60.0
ONE = (1).to_bytes(8, "little")
ROWS = message(Response.ROWS, ONE + text("a") + ONE + ONE + b"\xff" * 8)


def opened(address, flow):
    yield Open(address, PATIENCE)
    yield Limit(PATIENCE)
    return (yield from flow)


@pytest.fixture(params=["sync", "sync without C", "aio", "aio by a transport"])
def run(request, trusted, monkeypatch):
    """Run a flow on a connection with TLS to a `FakeServer`."""
    if request.param == "sync without C":
        monkeypatch.setattr(sync_io, "exchange", None)

    async def run_in_loop(options, flow):
        try:
            with closing(AsyncIO(options)) as io:
                return await io.run(flow)
        finally:
            await asyncio.sleep(0)  # a transport closes its socket in the next round

    def run_flow(server, flow, **more):
        options = parse(server.address, "a", **trusted.options, **more)
        flow = opened(server.address, flow)
        if request.param.startswith("sync"):
            with closing(SyncIO(options)) as io:
                return io.run(flow)
        with closing(asyncio.new_event_loop() if request.param == "aio" else Watchless()) as loop:
            return loop.run_until_complete(run_in_loop(options, flow))

    return run_flow


def exchanges(*effects):
    answer = None
    for effect in effects:
        answer = yield effect
    return answer


def accept(peer, context):
    """Do the server's side of the handshake, and receive the first request."""
    tunnel = Tunnel(context, is_server=True)
    flow, came = tunnel.handshake(), None
    with suppress(StopIteration):
        while came != b"":
            peer.sendall(flow.send(came))
            came = peer.recv(TLS_CHUNK)
    assert tunnel.unseal() or tunnel.unseal(peer.recv(TLS_CHUNK))
    return tunnel


@pytest.mark.parametrize("seed", range(3))
def test_tls_data_arrives_intact_for_any_split_and_buffer_size(seed, run, trusted):
    cuts, rooms = random.Random(seed), random.Random(-seed - 1)
    plain, sizes = (
        cuts.randbytes(5 * TLS_CHUNK + seed),
        (1, 4, 5, 21, RECORD, RECORD + 22, TLS_CHUNK),
    )

    def script(peer):
        sealed = accept(peer, trusted.context).seal(plain)
        while sealed:
            sealed = sealed[peer.send(sealed[: cuts.choice(sizes)]) :]
        peer.recv(1)

    def read():
        came = yield b"request"
        while len(came) < len(plain):
            room = memoryview(bytearray(rooms.choice((0, *sizes))))
            came += room[: (yield Into(room))] if room else (yield b"")
        return came

    with FakeServer(script) as server:
        assert run(server, read()) == plain


@pytest.mark.slow
def test_a_large_request_is_not_copied(run, trusted):
    request = random.Random(0).randbytes(16 << 20)

    def script(peer):
        at = 0
        while at < len(request) and (came := peer.recv(RECORD)) and request.startswith(came, at):
            at += len(came)
        peer.sendall(b"%d" % at)
        peer.recv(1)

    def send():
        tracemalloc.start()
        try:
            return (yield request), tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    with FakeServer(script, trusted.context) as server:
        count, peak = run(server, send())
    assert int(count) == len(request)
    assert peak < len(request) / 2


def damaged(tunnel):
    sealed = tunnel.seal(b"answer")
    return sealed[:-1] + bytes([sealed[-1] ^ 1])


def close_notify(tunnel):
    with suppress(ssl.SSLWantReadError):
        tunnel.tls.unwrap()
    return tunnel.seal()


@pytest.mark.parametrize("answer", [damaged, close_notify])
def test_the_end_of_tls_ends_a_connection_whose_socket_stays_open(answer, run, trusted):
    def script(peer):
        peer.sendall(answer(accept(peer, trusted.context)))
        peer.recv(1)

    with FakeServer(script) as server, pytest.raises(ConnectionLost) as caught:
        run(server, exchanges(b"request"))
    assert not isinstance(caught.value, Timeout)


def test_a_record_that_trickles_in_does_not_extend_the_timeout(run, trusted):
    def script(peer):
        peer.sendall(accept(peer, trusted.context).seal() + b"\x17\x03\x03\x40\x00")
        peer.settimeout(0.02)
        while peer.send(b"\0"):
            with suppress(TimeoutError):
                peer.recv(1)

    with FakeServer(script) as server, pytest.raises(Timeout):
        run(server, exchanges(Limit(0.1), b"request"))


def test_a_refused_server_gets_an_alert_and_is_not_waited_for(run, trusted):
    reasons = []

    def script(peer):
        try:
            secured(peer, trusted.context).close()
        except ssl.SSLError as error:
            reasons.append(error.reason)
        peer.recv(1)

    with FakeServer(script) as server:
        with pytest.raises(CertificateError):
            run(server, exchanges(), tls_server_name="other.example")
        wait_until(lambda: reasons)
    assert "ALERT" in reasons[0]


@pytest.mark.parametrize("is_asked", [False, True])
def test_rows_in_plain_text_never_reach_the_program(is_asked, driver_connect, trusted):
    peers = []

    def script(peer):
        peers.append(peer)
        peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", peer.recv(TLS_CHUNK)))
        while peer.recv(TLS_CHUNK):
            socket.socket.sendall(peer, ROWS)

    assert decode_answer(ROWS)
    with (
        FakeServer(script, trusted.context) as server,
        closing(driver_connect(server.address, "a", **trusted.options)) as connection,
    ):
        if not is_asked:
            socket.socket.sendall(peers[-1], ROWS)
        with pytest.raises(dqlite_dbapi.OperationalError):
            connection.execute("SELECT 1")


def echo(peer):
    while came := peer.recv(TLS_CHUNK):
        peer.sendall(came)


@pytest.mark.parametrize("method", ["wrap_bio", "wrap_socket"])
def test_overrides_of_an_ssl_context_subclass_are_used(method, trusted):
    def wrap(self, *args, **options):
        options["server_hostname"] = "127.0.0.1"
        return getattr(ssl.SSLContext, method)(self, *args, **options)

    context = tls_context(ca=trusted.options["tls_ca"])
    context.__class__ = type("Renaming", (ssl.SSLContext,), {method: wrap})
    with FakeServer(echo, trusted.context) as server:
        options = parse(server.address, "a", ssl=context, tls_server_name="other.example")
        with closing(SyncIO(options)) as io:
            assert io.run(opened(server.address, exchanges(b"request"))) == b"request"
            assert io.ask(lambda *_: ROWS, None, None) == decode_answer(ROWS)
