"""A commit waits for those of queued writers, but never depends on them."""

from __future__ import annotations

import json

import pytest

from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import encode, with_begin
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sanitizer

ADD = "INSERT INTO t (a) VALUES ('new')"
WRITE = encode(Request.EXEC_SQL, 0, ADD, ())
#: Its client keeps the write lock, and stays idle.
OPEN_WRITE = with_begin(WRITE)


def one(client, sql):
    return client.query(sql)[0][0]


@pytest.fixture
def commit_before(raw, connect, database):
    """Commit a row while requests queue for the write lock, and return their clients."""

    def count_waiters():
        [(locks,)] = raw.read_copy("", "SELECT dqlite_writers(?)", database)
        return json.loads(locks)[0]["waiting"]

    def commit(*requests):
        holder = connect()
        holder.execute(f"BEGIN; {ADD}")
        waiters = []
        for request in requests:
            waiters.append(connect(patience=60_000))
            waiters[-1].socket.sendall(request)
            wait_until(lambda: count_waiters() == len(waiters))
        holder.execute("COMMIT")
        return waiters

    return commit


@pytest.fixture
def count_entries(raw, commit_before):
    """Count the entries for two commits, behind which `others` more writers queue."""

    def count(second, others):
        before = one(raw, "SELECT dqlite_index()")
        committer, *idlers = commit_before(second, *[OPEN_WRITE] * others)
        assert committer.receive().kind == Response.RESULT
        entries = one(raw, "SELECT dqlite_index()") - before

        for client in idlers:
            assert client.receive().kind == Response.RESULT
            client.execute("ROLLBACK")
        return entries

    return count


def test_commits_share_an_entry_while_writers_queue(count_entries):
    # On a busy machine, the second commit can come too late.
    wait_until(lambda: count_entries(WRITE, others=4) == 1, 60)


def test_a_commit_does_not_wait_for_a_short_queue(count_entries):
    assert count_entries(WRITE, others=1) >= 2


def test_a_commit_of_100_rows_does_not_join_a_waiting_commit(count_entries):
    bulk = f"INSERT INTO t (a) SELECT key FROM json_each('{[0] * 100}')"
    assert count_entries(encode(Request.EXEC_SQL, 0, bulk, ()), others=4) >= 2


def test_a_change_of_the_schema_does_not_join_a_waiting_commit(raw, count_entries):
    raw.execute("CREATE TABLE old (a)")
    assert count_entries(encode(Request.EXEC_SQL, 0, "DROP TABLE old", ()), others=4) >= 2
    assert one(raw, "SELECT count(*) FROM t") == 2


@pytest.mark.parametrize(
    ("sql", "answer"),
    [
        pytest.param(f"BEGIN; {ADD}", Response.RESULT, id="idles"),
        pytest.param("BEGIN; DELETE FROM t WHERE a = 0", Response.RESULT, id="reads the commit"),
        pytest.param("INSERT INTO t (id) VALUES (2)", Response.FAILURE, id="fails"),
    ],
)
def test_a_commit_is_confirmed_although_no_other_follows(raw, commit_before, sql, answer):
    waiters = commit_before(*[encode(Request.EXEC_SQL, 0, sql, ())] * 4)
    assert waiters[0].receive().kind == answer
    assert raw.query("SELECT a FROM t") == [("x",), ("new",)]
