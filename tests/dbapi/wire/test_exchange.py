"""The exchange of messages in C, against a peer on a pair of sockets."""

from __future__ import annotations

import errno
import os
import select
import signal
import socket
import struct
import threading
import time
from contextlib import contextmanager

import pytest

from dqlite_dbapi import _rows
from dqlite_dbapi.network.sockets import limit
from tests.support.allocations import growth

pytestmark = pytest.mark.sanitizer

DONE, PART = b"\xff" * 8, b"\xee" * 8


def rows(marker, *values):
    body = struct.pack("<Q", 1) + b"a".ljust(8, b"\0")
    body += b"".join(b"\1".ljust(8, b"\0") + struct.pack("<q", value) for value in values) + marker
    return struct.pack("<IBBH", len(body) // 8, 7, 0, 0) + body


@contextmanager
def pair(timeout=30.0):
    """Ours, a blocking socket with a timeout of the system's, and the peer's."""
    ours, peer = socket.socketpair()
    with ours, peer:
        limit = struct.pack("@ll", int(timeout), int(timeout % 1 * 1e6))
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, limit)
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, limit)
        yield ours, peer


@contextmanager
def doing(work):
    """Have another thread do `work` meanwhile."""
    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        thread.join()


def answering(peer, *answers):
    """Have the peer send each answer once a message has come."""

    def work():
        for answer in answers:
            peer.recv(99)
            peer.sendall(answer)

    return doing(work)


@pytest.fixture(params=["ask", "exchange"])
def function(request):
    if request.param == "ask":
        return _rows.ask
    return lambda descriptor, message: _rows.exchange(descriptor, message, 0)


def test_a_message_goes_out_and_bytes_come_back(function):
    asked = []
    with pair() as (ours, peer), doing(lambda: asked.append(peer.recv(99)) or peer.sendall(b"yes")):
        assert function(ours.fileno(), b"question") == b"yes"
    assert asked == [b"question"]


def test_end_of_stream_returns_empty_bytes(function):
    with pair() as (ours, peer):
        peer.shutdown(socket.SHUT_WR)
        assert function(ours.fileno(), b"question") == b""


def test_silent_peer_times_out(function):
    with pair(timeout=0.05) as (ours, _), pytest.raises(BlockingIOError):
        function(ours.fileno(), b"question")


@pytest.mark.slow
def test_callback_can_abort_a_long_wait():
    def look(turn):
        raise Woken

    start = time.monotonic()
    with pair() as (ours, _):
        limit(ours, 30)
        with pytest.raises(Woken):
            _rows.ask(ours.fileno(), b"question", look)
    assert 1 <= time.monotonic() - start < 20


def test_closed_peer_raises_broken_pipe(function):
    with pair() as (ours, peer):
        peer.close()
        with pytest.raises(BrokenPipeError):
            function(ours.fileno(), b"question")


@pytest.mark.parametrize("arguments", [(), (1,), (1, b"", 3), ("1", b""), (1, "text"), (-1, b"")])
def test_arguments_are_checked(function, arguments):
    with pytest.raises((TypeError, ValueError)):
        function(*arguments)


def test_closed_descriptor_raises_os_error(function):
    with socket.socket() as closed:
        descriptor = closed.fileno()
    with pytest.raises(OSError, match=os.strerror(9)):
        function(descriptor, b"question")


def test_a_message_beyond_the_buffers_is_sent_whole(function):
    message = os.urandom(4 << 20)
    came = []

    def take():
        while sum(map(len, came)) < len(message):
            came.append(peer.recv(1 << 20))
        peer.sendall(b"answer")

    with pair() as (ours, peer), doing(take):
        assert function(ours.fileno(), message) == b"answer"
    assert b"".join(came) == message


def test_other_threads_run_while_an_answer_is_awaited(function):
    with pair() as (ours, peer), doing(lambda: peer.recv(99) and peer.sendall(b"answer")):
        assert function(ours.fileno(), b"question") == b"answer"


class Woken(Exception):
    """Raised by a signal's handler."""


@pytest.mark.parametrize("raises", [False, True])
def test_a_signal_is_handled_while_an_answer_is_awaited(function, raises):
    def handle(*_):
        seen.append(True)
        if raises:
            raise Woken

    def interrupt():
        asked.append(peer.recv(99))
        time.sleep(0.05)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        time.sleep(0.05)
        peer.sendall(b"answer")

    seen, asked = [], []
    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with pair() as (ours, peer), doing(interrupt):
            if raises:
                with pytest.raises(Woken):
                    function(ours.fileno(), b"question")
            else:
                assert function(ours.fileno(), b"question") == b"answer"
                assert not select.select([peer], [], [], 0)[0]  # it has not asked again
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert (seen, asked) == ([True], [b"question"])


# -- results


def test_a_whole_result_is_decoded():
    with pair() as (ours, peer), answering(peer, rows(DONE, 1, 2)):
        assert _rows.ask(ours.fileno(), b"?") == (("a",), [(1,), (2,)], False, b"\1")


def test_chunks_are_gathered_as_they_come():
    def answer():
        peer.recv(99)
        for _ in range(50):
            peer.sendall(rows(PART, 1))
        peer.sendall(rows(DONE, 2))

    for _ in range(20):  # a busy machine may hold up the peer for longer than is waited
        with pair() as (ours, peer), doing(answer):
            came = _rows.ask(ours.fileno(), b"?")
        if not isinstance(came, bytes):
            break
    assert came[:3] == (("a",), [(1,)] * 50 + [(2,)], False)


@pytest.mark.parametrize(
    "parts",
    [
        [rows(PART, 1)],
        [rows(PART, 1), rows(PART, 2)],
        [rows(PART, 1), rows(DONE, 2)[:-8]],
        [rows(DONE, 1)[:20]],
        [rows(DONE, 1) + b"more"],
        [rows(PART)],
        [rows(PART, 1), b"\0" * 16],
    ],
)
def test_incomplete_result_is_returned_as_bytes_without_waiting(parts):
    with pair(timeout=60) as (ours, peer), answering(peer, b"".join(parts)):
        start = time.monotonic()
        assert _rows.ask(ours.fileno(), b"?") == b"".join(parts)
        assert time.monotonic() - start < 30  # the peer's silence would cost 60


@pytest.mark.parametrize("before", [0, 1 << 20], ids=["short as yet", "long"])
def test_a_long_result_comes_in_chunks(before):
    stream = rows(PART, *range(200)) * 40 + rows(DONE, 1)
    came = b""

    with pair() as (ours, peer), answering(peer, stream):
        came = _rows.ask(ours.fileno(), b"?")
        while not came.endswith(DONE):
            came += _rows.exchange(ours.fileno(), b"", before + len(came))
    assert came == stream


@pytest.mark.parametrize(
    ("came", "taken"),
    [
        (rows(DONE, 1, 2), (("a",), [(1,), (2,)], False, b"\1")),
        (rows(PART, 1), rows(PART, 1)),
        (rows(DONE, 1)[:20], rows(DONE, 1)[:20]),
        (rows(DONE, 1) + b"more", rows(DONE, 1) + b"more"),
        (b"", None),
    ],
)
def test_take_returns_received_data_without_waiting(came, taken):
    with pair(timeout=60) as (ours, peer):
        peer.sendall(came)
        start = time.monotonic()
        assert _rows.take(ours.fileno()) == taken
        assert time.monotonic() - start < 30  # the peer's silence would cost 60
        peer.close()
        assert _rows.take(ours.fileno()) == b""
    with pytest.raises((OSError, ValueError)):
        _rows.take(ours.fileno())


def test_unsolicited_answer_is_an_error():
    with pair() as (ours, peer):
        peer.sendall(rows(DONE, 1))
        with pytest.raises(OSError, match=os.strerror(errno.EBADMSG)):
            _rows.ask(ours.fileno(), b"?")


@pytest.mark.slow
def test_exchange_leaks_no_memory():
    def everything():
        with pair() as (ours, peer):
            for answer in (rows(DONE, 1, 2**40), rows(PART, 1), b"x" * 40, rows(DONE, 1)[:-1]):
                with answering(peer, answer):
                    _rows.ask(ours.fileno(), b"?")
                with answering(peer, answer):
                    _rows.exchange(ours.fileno(), b"?", 0)
                peer.sendall(answer)
                _rows.take(ours.fileno())
                _rows.take(ours.fileno())
        with pair(timeout=0.001) as (ours, _), pytest.raises(BlockingIOError):
            _rows.ask(ours.fileno(), b"?")

    assert growth(everything, first=5, then=30) < 10_000
