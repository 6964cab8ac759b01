"""Requests that would end a member: malformed ones, odd names, and changes of its cluster."""

from __future__ import annotations

from contextlib import suppress

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import HEADER, encode
from tests.support.raw import FOREVER, RawClient, Refused

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]


@pytest.mark.parametrize("body", [bytes(8), bytes(32), b"\xff" * 32], ids=["short", "zero", "ones"])
@pytest.mark.parametrize("schema", [0, 1])
def test_member_survives_a_garbage_body_in_any_request_type(raw, connect, body, schema):
    for kind in set(range(30)) - {11}:  # 11 makes the connection one between members
        client = connect()
        client.socket.settimeout(0.5)
        client.socket.sendall(HEADER.pack(len(body) // 8, kind, schema, 0) + body)
        with suppress(OSError):
            client.socket.recv(1000)


@pytest.mark.parametrize("words", [0, 0xFFFFFFFF])
def test_member_survives_a_request_with_an_invalid_size(connect, words):
    client = connect()
    client.socket.settimeout(0.2)
    client.socket.sendall(HEADER.pack(words, Request.EXEC_SQL, 0, 0))
    with suppress(OSError):
        assert client.socket.recv(1000) == b""


@pytest.mark.parametrize(
    "name",
    ["", ":memory:", "file:x?mode=memory", "file:/etc/hostname?vfs=unix", "x-wal", "a" * 600],
)
def test_invalid_database_name_is_refused(victim, connect, name):
    with pytest.raises((ConnectionLost, ConnectionError)):
        RawClient(victim.address, name)
    with pytest.raises(Refused):
        connect().ask(Request.DUMP, name)
    assert connect().read_copy("", "SELECT dqlite_size(?)", name) == [(None,)]


def test_finalized_or_unknown_statement_id_is_refused(raw):
    prepared = raw.ask(Request.PREPARE, 0, "SELECT 1")
    raw.ask(Request.FINALIZE, 0, prepared.id)
    for number in (prepared.id, 77):
        with pytest.raises(Refused):
            raw.ask(Request.FINALIZE, 0, number)
        with pytest.raises(Refused):
            raw.ask(Request.EXEC, 0, number, ())


@pytest.mark.parametrize(
    "request_",
    [
        (Request.REMOVE, 1),
        (Request.REMOVE, 0),
        (Request.ASSIGN, 1, 2),
        (Request.ASSIGN, 1, 9),
        (Request.ADD, 0, "127.0.0.1:1"),
        (Request.ADD, 5, ""),
    ],
    ids=str,
)
def test_removing_the_last_voter_and_invalid_membership_changes_are_refused(connect, request_):
    with pytest.raises(Refused):
        connect().ask(*request_)


def test_describe_with_an_unknown_format_closes_the_connection(connect):
    with pytest.raises((ConnectionLost, ConnectionError)):
        connect().ask(Request.DESCRIBE, 1)


@pytest.mark.parametrize("length", [8, 2**31, 2**64 - 8, 2**64 - 7, 2**64 - 1])
def test_blob_longer_than_its_request_fails_and_exposes_no_earlier_data(raw, database, length):
    insert = "INSERT INTO t (a) VALUES (?)"
    for request in (
        (Request.QUERY_SQL, 0, "SELECT ?"),
        (Request.LONG_READ, FOREVER, 0, database, "SELECT ?"),
        (Request.EXEC_SQL, 0, insert),
        (Request.EXEC_MANY, 1, insert),
    ):
        raw.query("SELECT length(?)", "earlier" * 100)
        raw.socket.sendall(encode(*request, [b""])[:-8] + length.to_bytes(8, "little"))
        answer = raw.receive()
        assert b"earlier" not in answer.body
        assert answer.kind == Response.FAILURE
    assert raw.query("SELECT a FROM t") == [("x",)]
