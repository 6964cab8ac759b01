"""Who holds a write lock can be seen, and ended."""

from __future__ import annotations

import socket
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import Busy, Client, ConnectionLost, NotSupportedError, connect
from dqlite_dbapi.protocol import write_locks
from dqlite_dbapi.protocol.health import Probe, Survey
from dqlite_dbapi.protocol.write_locks import WriteLock
from dqlite_dbapi.sql import without_values
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WRITE = "INSERT INTO t VALUES ('secret')"
ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) "


@pytest.fixture
def client(single):
    with Client(single.addresses) as found:
        yield found


@pytest.fixture
def holder(single, database):
    with RawClient(single.addresses[0], database) as raw:
        for sql in ("CREATE TABLE t (a)", "BEGIN", WRITE):
            raw.execute(sql)
        yield raw


@pytest.fixture
def lock(client, database):
    """Return the lock of the test's database, or None."""
    return lambda: next((each for each in client.write_locks() if each.database == database), None)


def address_of(raw):
    return "{}:{}".format(*raw.socket.getsockname())


def test_an_idle_holder_is_listed_until_it_commits(holder, lock):
    first = lock()
    assert (first.address, first.sql, first.waiting) == (address_of(holder), WRITE, 0)
    assert first.session == holder.query("SELECT dqlite_session()")[0][0]
    wait_until(lambda: lock().idle_seconds > 0.2)
    holder.query(f"SELECT '{'é' * 200}'")
    later = lock()
    assert later.sql == f"SELECT '{'é' * 120}"
    assert later.seconds - later.idle_seconds > 0.15
    holder.execute("COMMIT")
    assert lock() is None


def test_a_transaction_that_only_reads_holds_no_lock(holder, lock):
    holder.execute("ROLLBACK; BEGIN")
    holder.query("SELECT * FROM t")
    assert lock() is None


def test_busy_error_names_the_lock_holder_in_its_details(single, database, holder, lock):
    with closing(connect(single.addresses, database, busy_timeout=0.01)) as other:
        with pytest.raises(Busy) as caught:
            other.execute("INSERT INTO t VALUES (2)")
        assert str(caught.value) == "database is locked"
        assert f"{address_of(holder)} (idle for " in caught.value.details
        assert f"dqlite-py cluster terminate URL {lock().session}" in caught.value.details
        assert "secret" not in caught.value.details
        holder.execute("COMMIT")
        other.execute("INSERT INTO t VALUES (2)")


def busy_hint(single, database, busy_timeout):
    with (
        closing(connect(single.addresses, database, busy_timeout=busy_timeout)) as other,
        pytest.raises(Busy) as caught,
    ):
        other.execute(WRITE)
    return caught.value.hint


def test_busy_error_counts_the_waiting_writers(single, database, holder, lock, monkeypatch):
    with ExitStack() as stack:
        for _ in range(3):
            waiter = stack.enter_context(RawClient(single.addresses[0], database, patience=60_000))
            waiter.send(Request.EXEC_SQL, 0, "BEGIN IMMEDIATE", ())
        wait_until(lambda: lock().waiting == 3 and lock().seconds > 1)
        hint = busy_hint(single, database, 0.01)
        assert address_of(holder) in hint
        assert "and 3 other writers wait for it" in hint

        monkeypatch.setattr(write_locks, "_RECENT", 600)  # however busy this machine is
        holder.execute("COMMIT")
        wait_until(lambda: (now := lock()) and now.waiting == 2)
        hint = busy_hint(single, database, 0.01)
        assert hint.startswith(f"2 other writers wait for the write lock of {database!r}")
        assert "terminate" not in hint


@pytest.mark.parametrize(("seconds", "is_named"), [(0.0, False), (4.9, True)])
def test_last_writer_of_a_queue_blames_only_a_holder_that_kept_it_waiting(seconds, is_named):
    lock = WriteLock("app", 7, "b:2", seconds, None, 0, "BEGIN")
    assert ("b:2" in write_locks._busy_hint(lock, busy_timeout=5)) == is_named


@pytest.mark.parametrize("state", ["idle", "running", "not reading"])
def test_next_writer_gets_the_lock_when_the_holder_is_terminated(
    single, database, client, holder, lock, state
):
    if state == "running":
        holder.send(Request.EXEC_SQL, 0, f"{ENDLESS} INSERT INTO t SELECT count(*) FROM c", ())
        wait_until(lambda: lock().idle_seconds is None)
    elif state == "not reading":
        holder.send(Request.QUERY_SQL, 0, f"{ENDLESS} SELECT x, zeroblob(10000) FROM c", ())
        wait_until(lambda: "zeroblob" in lock().sql and (lock().idle_seconds or 0) > 0.1)
    with RawClient(single.addresses[0], database, patience=60_000) as waiter:
        waiter.send(Request.EXEC_SQL, 0, "BEGIN IMMEDIATE", ())
        wait_until(lambda: lock().waiting == 1)
        wait_until(lambda: lock().seconds > 0.1)
        ended = lock()
        assert client.terminate(ended.session)
        waiter.read()
        assert (lock().address, lock().sql) == (address_of(waiter), "BEGIN IMMEDIATE")
        assert waiter.query("SELECT * FROM t") == []
        assert not client.terminate(ended.session)


def test_commit_of_a_terminated_holder_raises_connection_lost(single, database, client, lock):
    with closing(connect(single.addresses, database)) as connection:
        connection.executescript("CREATE TABLE t (a)")
        connection.execute(WRITE)
        client.terminate(lock().session)
        with pytest.raises(ConnectionLost):
            connection.commit()
        connection.rollback()
        assert connection.execute("SELECT * FROM t").fetchall() == []


def test_health_shows_the_holders_sql_without_values(client, holder, database):
    def locks():
        return [each.sql for each in client.health(5).write_locks if each.database == database]

    wait_until(locks)
    assert locks() == ["INSERT INTO t VALUES (?)"]


@pytest.mark.parametrize(("seconds", "count"), [(4.0, 0), (6.0, 1)])
def test_health_warns_of_a_long_held_lock(seconds, count):
    survey = Survey(["a:1"])
    lock = WriteLock("app", 7, "b:2", seconds, 3.0, 0, "BEGIN")
    survey.add(Probe("a:1", "a:1", write_locks=(lock,)))
    assert (
        sum("b:2 (idle for 3.0 s) has held" in each for each in survey.health().warnings) == count
    )


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        (
            "UPDATE t1 SET a = 'it''s', b=-1.5e3\n WHERE c = ?1",
            "UPDATE t1 SET a = ?, b=-? WHERE c = ?1",
        ),
        (
            '/* key 7 */ INSERT INTO "t" VALUES (x\'ab\', "text", \'cut o',
            'INSERT INTO "t" VALUES (?, ?, ?',
        ),
        ('UPDATE t SET "a" = "text" -- 7', 'UPDATE t SET "a" = ?'),
        ('ON a = "user".id AND b like "text"', 'ON a = "user".id AND b like ?'),
    ],
)
def test_literals_are_masked_in_displayed_sql(sql, shown):
    assert without_values(sql) == shown


def test_tls_holder_is_listed_by_address_and_only_operators_may_end_it(certificates):
    """The address is the client's, and only operators may end it."""
    options = certificates.options("client")
    with (
        LocalCluster(1, tls=certificates.member()) as cluster,
        closing(connect(cluster.addresses, "app", **options)) as holder,
        Client(cluster.addresses, **options) as client,
        Client(cluster.addresses, **certificates.options("operator")) as operator,
    ):
        holder.execute("BEGIN IMMEDIATE")
        (lock,) = client.write_locks()
        host, port = lock.address.split(":")
        with socket.socket() as probe, pytest.raises(OSError, match="in use"):
            probe.bind((host, int(port)))
        assert lock.address not in cluster.addresses
        with pytest.raises(NotSupportedError, match="role operator"):
            client.terminate(lock.session)
        assert operator.terminate(lock.session)
        assert client.write_locks() == []
