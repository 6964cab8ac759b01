"""A client with a password, and servers that are no members of its cluster; both drivers."""

from __future__ import annotations

import base64
import hashlib
import socket
import ssl
import struct
from contextlib import closing, contextmanager, suppress

import pytest
from scramp import ScramMechanism

from dqlite_dbapi import AuthenticationError, NoLeader
from dqlite_dbapi.protocol import login
from dqlite_dbapi.protocol.leader import search
from dqlite_dbapi.wire.primitives import encode_text
from tests.support.fakeserver import FakeServer
from tests.support.tlsproxy import Authority

PASSWORD = "correct-horse-battery-staple"
SALT = base64.b64encode(bytes(16)).decode()


@pytest.fixture(scope="module")
def context():
    return Authority().server("elsewhere.example")


def challenge(first, iterations=4096):
    return login.pack(f"r={first.rpartition('r=')[2]}more,s={SALT},i={iterations}")


def failure(code, text):
    body = struct.pack("<Q", code) + encode_text(text)
    return struct.pack("<IBBH", len(body) // 8, 0, 0, 0) + body


@contextmanager
def false_member(context, *answers):
    """Answer each message with the next of `answers`; yields the address and all that arrives."""
    received = []

    def script(peer):
        for answer in answers:
            received.append(data := peer.recv(65536))
            peer.sendall(answer(login.unpack(data) or "") if callable(answer) else answer)
        while data := peer.recv(65536):
            received.append(data)

    with FakeServer(script, context) as server:
        yield server.address, received


WRONG_SIGNATURE = login.pack(f"v={base64.b64encode(bytes(32)).decode()}")
#: What a false member answers, and how many messages it gets for that.
TRICKS = {
    "a wrong signature": ((challenge, WRONG_SIGNATURE), 2),
    "no signature": ((challenge, login.pack("")), 2),
    "a greeting instead of a proof": ((challenge, struct.pack("<IBBHQQ", 2, 1, 0, 0, 1, 0)), 2),
    "a signature at once": ((WRONG_SIGNATURE,), 1),
    "few iterations": ((lambda first: challenge(first, 1),), 1),
    "many iterations": ((lambda first: challenge(first, 999_999),), 1),
    "another nonce": ((challenge("r=other"),), 1),
    "a huge message": ((struct.pack("<IBBH", 2**30, 210, 0, 0),), 1),
    "two messages at once": ((lambda first: challenge(first) + WRONG_SIGNATURE,), 1),
    "no text": ((struct.pack("<IBBH", 1, 210, 0, 0) + b"\xff" * 8,), 1),
    "an empty failure": ((struct.pack("<IBBH", 0, 0, 0, 0),), 1),
    "a failure that invites a retry": ((failure(10250, "not leader"),), 1),
}


@pytest.mark.parametrize("trick", TRICKS)
def test_a_false_member_gets_no_password_and_no_request(driver_connect, context, trick):
    answers, count = TRICKS[trick]
    with (
        false_member(context, *answers) as (address, received),
        pytest.raises(AuthenticationError) as caught,
    ):
        driver_connect(f"dqlite://ann:{PASSWORD}@{address}/payroll")
    messages = [login.unpack(data) for data in received if data]
    # A stall of the machine may end the first attempt, so that the client makes another.
    assert {message[:2] for message in messages} == set(("p=", "c=")[:count])
    assert not any(word in "".join(messages) for word in (PASSWORD, "payroll"))
    assert PASSWORD not in repr(caught.value) + caught.value.details
    assert not isinstance(caught.value, NoLeader)
    assert not caught.value.is_retryable


def test_a_server_without_tls_gets_nothing_but_a_handshake(driver_connect):
    received = []

    def script(peer):
        received.append(peer.recv(65536))
        peer.sendall(failure(1, "no TLS here, please"))
        received.append(peer.recv(65536))

    with FakeServer(script) as server, pytest.raises(NoLeader, match="TLS"):
        driver_connect(f"dqlite://annabel:{PASSWORD}@{server.address}/payroll")
    assert {data[0] for data in received if data} <= {0x16, 0x15}  # a handshake, or an alert
    assert not any(word in b"".join(received) for word in (b"annabel", PASSWORD.encode()))


def test_a_login_needs_tls_1_3(driver_connect):
    old = Authority().server("127.0.0.1")
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with false_member(old, challenge) as (address, received), pytest.raises(NoLeader):
        driver_connect(f"dqlite://ann:{PASSWORD}@{address}/db", connect_timeout=1)
    assert not received


def test_login_with_a_ca_also_verifies_the_certificate(driver_connect, context, trusted):
    with (
        false_member(context, challenge) as (address, received),
        pytest.raises(NoLeader, match="certificate verify failed"),
    ):
        driver_connect(f"dqlite://ann:{PASSWORD}@{address}/db", **trusted.options)
    assert not received


@pytest.mark.slow
def test_login_is_retried_at_a_member_whose_users_may_be_outdated(
    driver_connect, context, monkeypatch
):
    monkeypatch.setattr(search, "SYNC_GRACE", 60)
    codes = iter((535, 279))
    answer = lambda _: failure(next(codes, 279), "unknown")  # noqa: E731
    with (
        false_member(context, answer) as (address, received),
        pytest.raises(AuthenticationError) as caught,
    ):
        driver_connect(f"dqlite://ann:{PASSWORD}@{address}/db")
    assert caught.value.code == 279
    assert len(received) >= 2


def test_a_dead_member_does_not_hide_a_wrong_password(driver_connect, context):
    with closing(socket.socket()) as dead, false_member(context, failure(279, "no")) as (alive, _):
        dead.bind(("127.0.0.1", 0))
        with pytest.raises(AuthenticationError, match="the login of 'ann' was refused: no"):
            driver_connect(
                f"dqlite://ann:{PASSWORD}@127.0.0.1:{dead.getsockname()[1]},{alive}/db",
                connect_timeout=1000,
            )


def test_the_keys_of_a_password_are_derived_once(monkeypatch):
    mechanism, salt = ScramMechanism(login.MECHANISM), b"sixteen bytes..."
    stored = mechanism.make_auth_info(PASSWORD, 4096, salt)
    derivations, derive = [], hashlib.pbkdf2_hmac
    monkeypatch.setattr(hashlib, "pbkdf2_hmac", lambda *a: derivations.append(a) or derive(*a))
    for _ in range(3):
        server = mechanism.make_server(lambda _: stored, login.binding(b"certificate"))
        flow = login.log_in("ann", PASSWORD, b"certificate", "h:1", lambda: False)
        server.set_client_first(login.unpack(next(flow)))
        server.set_client_final(login.unpack(flow.send(login.pack(server.get_server_first()))))
        with suppress(StopIteration):
            flow.send(login.pack(server.get_server_final()))
            pytest.fail("the login goes on")
    assert login.derive(PASSWORD, salt) == stored[1] + stored[2]
    assert len([each for each in derivations if each[2] == salt]) == 1
