"""The blocking runner: cancelling it from another thread, closing it, socket options."""

from __future__ import annotations

import os
import socket
import struct
import threading
import time
from contextlib import contextmanager, suppress

import pytest

import dqlite_dbapi
from dqlite_dbapi import ConnectionLost, Error, Interrupted, NoLeader
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol.effects import Open, Race, Sleep, Watch
from dqlite_dbapi.wire.constants import LARGE_REQUEST
from tests.support.fakeserver import FakeServer
from tests.support.flows import ScriptedCluster, message, text
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SOON = 20.0  # seconds; what is cancelled would last longer


@pytest.fixture
def driver_connect():
    return dqlite_dbapi.connect


@contextmanager
def later(action, delay=0.1, when=None):
    """Run `action` on another thread after `delay` seconds; the block must end soon after.

    It is a method of a connection or a runner, and waits until that is in a call, or for `when()`.
    """
    runner = getattr(action.__self__, "_io", action.__self__)
    is_due = when or (lambda: runner.running is not None)
    over, acted = threading.Event(), []

    def act():
        over.wait(delay)
        while not (is_due() or over.wait(0.001)):
            continue
        acted.append(time.monotonic())
        action()

    thread = threading.Thread(target=act)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
    assert time.monotonic() - acted[0] < SOON


def answer_until_asked(peer):
    """A leader that answers the flight that opens a database, and nothing else."""
    peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", peer.recv(65536)))
    while peer.recv(65536):
        continue


@pytest.fixture
def silent(database):
    """A connection to a leader that answers no statement."""
    with FakeServer(answer_until_asked) as server:
        connection = dqlite_dbapi.connect(server.address, database, autocommit=True)
        yield connection
        connection.close()


# -- cancel and close


@pytest.mark.parametrize(
    ("sql", "expected"),
    [("SELECT 1", Interrupted), ("DELETE FROM t", dqlite_dbapi.CommitUnknown)],
)
def test_cancel_interrupts_the_wait_for_an_answer(sql, expected, silent):
    with later(silent.cancel), pytest.raises(expected) as caught:
        silent.execute(sql)
    assert caught.value.is_disconnect
    assert not caught.value.is_retryable


def test_cancel_interrupts_the_sending_of_a_request(silent, database):
    stop = threading.Event()

    def answer(peer):
        peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", peer.recv(65536)))
        stop.wait(60)

    with FakeServer(answer) as server:
        connection = dqlite_dbapi.connect(server.address, database)
        with later(connection.cancel), pytest.raises(Interrupted):
            connection.execute("SELECT ?", (bytes(50_000_000),))
        connection.close()
        stop.set()


def test_cancel_interrupts_the_encoding_of_a_large_request(connection):
    """A SELECT with large values leaves the fast path after they are encoded."""

    class Slow:
        def __conform__(self, _protocol):
            if not cancelling.ident:
                cancelling.start()
                cancelling.join()
            return bytes(LARGE_REQUEST)

    cancelling = threading.Thread(target=connection.cancel)
    with pytest.raises(Interrupted):
        connection.execute("SELECT length(?)", (Slow(),))
    assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_cancel_interrupts_the_wait_for_the_write_lock(connection, table):
    connection.execute("INSERT INTO t (value) VALUES ('held')")
    address, database = connection.server.address, connection.options.database
    other = dqlite_dbapi.connect(address, database, busy_timeout=60.0, timeout=60.0)
    with later(other.cancel), pytest.raises(Interrupted):
        other.execute("INSERT INTO t (value) VALUES ('waiting')")
    connection.rollback()
    other.rollback()
    other.execute("INSERT INTO t (value) VALUES ('after')")
    other.commit()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (4,)
    other.close()


@pytest.fixture
def runner():
    made = SyncIO(parse("m:1"))
    yield made
    made.close()


def opening(address, timeout=60.0):
    yield Open(address, timeout)
    return (yield b"question")


def sleeping():
    yield Sleep(60.0)


def racing(*flows):
    return (yield Race(flows, 16)).value


@pytest.mark.parametrize("wrap", [lambda flow: flow(), racing], ids=["alone", "in a race"])
@pytest.mark.parametrize("what", ["dialling", "sleeping", "waiting for an answer"])
@pytest.mark.parametrize("how", ["cancel", "close"])
def test_cancel_and_close_interrupt_every_kind_of_wait(wrap, what, how, runner, full):
    with FakeServer(lambda peer: peer.recv(65536) and peer.recv(1)) as server:
        flows = {
            "dialling": lambda: opening(full),
            "sleeping": sleeping,
            "waiting for an answer": lambda: opening(server.address),
        }
        with later(getattr(runner, how)), pytest.raises(Interrupted):
            runner.run(wrap(flows[what]))


def test_hanging_background_probe_does_not_delay_the_answer(runner, full):
    looking = threading.Event()

    def look():
        looking.set()
        yield Open(full, 3600.0)

    def ask(address):
        yield Open(address, 60.0)
        yield Watch(look)
        return (yield b"question")

    with FakeServer(lambda peer: peer.recv(99) and looking.wait(60) and peer.send(b"!")) as server:
        assert runner.run(ask(server.address)) == b"!"


def test_every_wait_after_a_cancel_is_interrupted_too(runner):
    def stubborn():
        for _ in range(3):
            with pytest.raises(Interrupted):
                yield Sleep(60.0)
        return "end"

    with later(runner.cancel):
        assert runner.run(stubborn()) == "end"


def test_cancel_between_two_calls_changes_nothing(connection, table):
    connection.execute("INSERT INTO t (value) VALUES ('kept')")
    for _ in range(3):
        connection.cancel()
    connection.commit()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (4,)


def test_a_connection_is_usable_after_a_cancel_whenever_it_came(connect, table):
    connection = connect(autocommit=True)
    over = threading.Event()

    def disturb():
        while not over.wait(0.002):
            connection.cancel()

    thread = threading.Thread(target=disturb)
    thread.start()
    outcomes = set()
    for number in range(200):
        try:
            outcomes.add(connection.execute("SELECT ?", (number,)).fetchone() == (number,))
        except Interrupted:
            outcomes.add("interrupted")
    over.set()
    thread.join()
    assert outcomes <= {True, "interrupted"}
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (3,)


def test_close_ends_a_call_in_another_thread(silent):
    with later(silent.close), pytest.raises(Error) as caught:
        silent.execute("SELECT 1")
    assert caught.value.is_disconnect
    with pytest.raises(Error):
        silent.execute("SELECT 1")


def test_no_descriptor_is_left_open(silent, full, runner):
    def count():
        return len(os.listdir("/proc/self/fd"))

    before = count()
    for flow in (lambda: opening(full), lambda: opening("127.0.0.1:1"), lambda: racing(sleeping)):
        with later(runner.close, 0.3), pytest.raises(Error):
            runner.run(flow())
    wait_until(lambda: count() <= before)  # the collector may close what earlier tests have left


@pytest.mark.parametrize("address", ["a..b:1", f"{'x' * 70}.example:1", "nobody.invalid:1"])
def test_invalid_host_name_raises_connection_lost(address, runner):
    with pytest.raises(ConnectionLost):
        runner.run(opening(address))


# -- socket options


def test_connection_works_with_keepalive_options_set_to_zero(connect):
    connection = connect(keepalive=0, tcp_user_timeout=0)
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_no_leader_error_comes_in_time_and_names_the_silent_address(database, full):
    start = time.monotonic()
    with pytest.raises(NoLeader) as caught:
        dqlite_dbapi.connect([full, "127.0.0.1:1"], database, connect_timeout=1.0)
    assert time.monotonic() - start < 9  # the default is 10 s
    assert full in str(caught.value)


def test_cancel_interrupts_a_result_that_arrives_in_short_chunks(database):
    """The C part gathers them, and must not take the end of the stream for a lost connection."""
    part = struct.pack("<Q", 1) + text("a") + b"\1".ljust(8, b"\0") + bytes(8) + b"\xee" * 8

    asked = threading.Event()

    def answer(peer):
        if asked.is_set():
            return  # the one that asks to cancel; so the driver has to close the socket
        peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", peer.recv(65536)))
        if not peer.recv(65536):
            return  # the driver has found this greeting too slow, and connects again
        asked.set()
        with suppress(OSError):
            while True:
                peer.sendall(message(7, part))
                time.sleep(0.001)

    with FakeServer(answer) as server:
        connection = dqlite_dbapi.connect(server.address, database, autocommit=True)
        with later(connection.cancel, when=asked.is_set), pytest.raises(Interrupted):
            for _ in connection.execute("SELECT 1"):
                pass
        connection.close()


# -- sockets of another kind


class Counted(socket.socket):
    """A socket as libraries such as gevent put in the place of the standard one."""

    received = 0

    def recv(self, *arguments):
        Counted.received += 1
        return super().recv(*arguments)


class Wrapper:
    """A socket as eventlet puts it in the place of the standard one."""

    def __init__(self, *arguments, **options):
        self.wrapped = Counted(*arguments, **options)

    def __getattr__(self, name):
        return getattr(self.wrapped, name)


def test_driver_works_with_a_wrapped_socket_class(single, database, monkeypatch):
    monkeypatch.setattr(socket, "socket", Wrapper)
    connection = dqlite_dbapi.connect(single.addresses, database, autocommit=True)
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    connection.close()
    assert connection.closed


def test_overridden_receive_of_a_socket_subclass_is_used(single, database, monkeypatch):
    monkeypatch.setattr(socket, "socket", Counted)
    connection = dqlite_dbapi.connect(single.addresses, database, autocommit=True)
    before = Counted.received
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    assert Counted.received > before
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", [(n,) for n in range(400)])
    assert connection.execute("SELECT count(*), sum(a) FROM t").fetchone() == (400, 79800)
    assert len(connection.execute("SELECT a FROM t").fetchall()) == 400
    connection.close()
