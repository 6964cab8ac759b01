"""A request with the flag for BEGIN has the effect of two requests."""

from __future__ import annotations

import pytest

from dqlite_dbapi.core.begin import FLAGS_BY_BEGIN
from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import (
    BEGIN_FLAG,
    CONCURRENT_FLAG,
    UNORDERED_FLAG,
    encode,
    with_begin,
    with_serial,
)
from tests.support.raw import Refused

pytestmark = pytest.mark.sanitizer

ADD = "INSERT INTO t (id) VALUES (2)"
REQUESTS = {
    "write": encode(Request.EXEC_SQL, 0, ADD, ()),
    "returning": encode(Request.QUERY_SQL, 0, f"{ADD} RETURNING id", ()),
    "many": encode(Request.EXEC_MANY, 3, "INSERT INTO t (id) VALUES (?)", (2, 3, 1), schema=1),
    "constraint": encode(Request.EXEC_SQL, 0, "INSERT INTO t (id) VALUES (2), (1)", ()),
    "or fail": encode(Request.EXEC_SQL, 0, "INSERT OR FAIL INTO t (id) VALUES (2), (1)", ()),
    "or rollback": encode(Request.EXEC_SQL, 0, "INSERT OR ROLLBACK INTO t (id) VALUES (1)", ()),
    "syntax": encode(Request.EXEC_SQL, 0, "INSERT", ()),
    "empty": encode(Request.EXEC_SQL, 0, "", ()),
    "savepoint": encode(Request.EXEC_SQL, 0, f"SAVEPOINT a; {ADD}; RELEASE a", ()),
    "vacuum": encode(Request.EXEC_SQL, 0, "VACUUM", ()),
    "commit": encode(Request.EXEC_SQL, 0, "COMMIT", ()),
    "refused": with_serial(encode(Request.EXEC_SQL, 0, ADD, ()), 1),  # it has not enrolled
}


def effect_of(client, message):
    """Return the answer, the rows afterwards, and whether a transaction was left open."""
    client.socket.sendall(message)
    answer = client.receive()
    seen = answer.kind, bytes(answer.body), client.query("SELECT id FROM t")
    try:
        client.execute("ROLLBACK")
    except Refused:
        return *seen, False
    return *seen, True


@pytest.mark.parametrize("begin", FLAGS_BY_BEGIN)
@pytest.mark.parametrize("name", REQUESTS)
def test_begin_flag_has_the_same_effect_as_a_separate_begin(raw, connect, name, begin):
    separate = connect()
    separate.execute(begin)
    expected = effect_of(separate, REQUESTS[name])

    assert effect_of(connect(), with_begin(REQUESTS[name], FLAGS_BY_BEGIN[begin])) == expected
    assert raw.query("SELECT id FROM t") == [(1,)]


@pytest.mark.parametrize("flags", [CONCURRENT_FLAG, UNORDERED_FLAG, BEGIN_FLAG | UNORDERED_FLAG])
def test_a_flag_is_refused_without_the_one_that_it_refines(raw, flags):
    kind, _, rows, _ = effect_of(raw, with_begin(REQUESTS["write"], flags))
    assert (kind, rows) == (Response.FAILURE, [(1,)])


def test_the_flag_within_a_transaction_closes_the_connection(raw, connect):
    client = connect()
    client.execute(f"BEGIN; {ADD}")
    with pytest.raises(ConnectionLost):
        effect_of(client, with_begin(REQUESTS["commit"]))
    assert raw.query("SELECT id FROM t") == [(1,)]


def test_begin_flag_on_a_non_sql_request_closes_the_connection(raw):
    with pytest.raises(ConnectionLost):
        effect_of(raw, with_begin(encode(Request.LEADER, 0)))
