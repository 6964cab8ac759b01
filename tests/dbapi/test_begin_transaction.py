"""`begin_transaction`: a token for frameworks that commit by themselves, sync and asyncio."""

from __future__ import annotations

from functools import partial

import pytest

from dqlite_dbapi import Busy, CommitUnknown, ConnectionLost, ProgrammingError


@pytest.fixture
def connect(driver_open, proxy, no_receipts):
    """Open connections through the proxy, which have only tokens to tell an outcome."""
    return partial(driver_open, [proxy.address], failover="raise")


@pytest.fixture
def connection(connect):
    connection = connect()
    connection.execute("CREATE TABLE t (value)")
    connection.commit()
    return connection


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_was_applied_reports_commit_or_rollback_by_token(driver, connection, end):
    token = driver.begin(connection)
    assert connection.in_transaction
    connection.execute("INSERT INTO t VALUES (1)")
    getattr(connection, end)()
    assert driver.was_applied(connection, token) is (end == "commit")
    assert count(connection) == (end == "commit")


@pytest.mark.parametrize(("mishap", "applied"), [("answer", True), ("request", False)])
def test_was_applied_resolves_a_lost_commit(driver, connection, proxy, mishap, applied):
    token = driver.begin(connection)
    connection.execute("INSERT INTO t VALUES (1)")
    proxy.mishaps[:] = [mishap]
    with pytest.raises(CommitUnknown):
        connection.commit()
    assert driver.was_applied(connection, token) is applied
    assert count(connection) == applied


@pytest.mark.parametrize("then", ["rollback", "read", "write", "script", "end of block"])
def test_repeated_commit_stays_unknown_until_the_next_statement_or_rollback(
    connection, proxy, then
):
    with connection:
        connection.execute("INSERT INTO t VALUES (1)")
        proxy.mishaps[:] = ["request"]
        for _ in range(3):
            with pytest.raises(CommitUnknown):
                connection.commit()
        if then != "end of block":
            {
                "rollback": connection.rollback,
                "read": partial(count, connection),
                "write": partial(connection.execute, "INSERT INTO t VALUES (2)"),
                "script": partial(connection.executescript, "INSERT INTO t VALUES (2)"),
            }[then]()
            connection.commit()
    connection.commit()
    assert count(connection) == (then in ("write", "script"))


def test_commit_transaction_resolves_a_lost_commit(driver, connection, proxy):
    def write(mishap):
        driver.begin(connection)
        connection.execute("INSERT INTO t VALUES (1)")
        proxy.mishaps[:] = [mishap]
        driver.commit(connection)

    write("answer")
    with pytest.raises(ConnectionLost, match="nothing was applied"):
        write("request")
    assert count(connection) == 1


def test_token_is_not_reused_for_the_next_transaction(driver, connection, proxy):
    driver.begin(connection)
    connection.commit()
    connection.execute("INSERT INTO t VALUES (1)")
    proxy.mishaps[:] = ["request"]
    with pytest.raises(CommitUnknown) as caught:
        driver.commit(connection)
    assert caught.value.token is None


def test_a_read_only_connection_gets_no_token(driver, connection):
    connection.execute("PRAGMA query_only = 1")
    assert driver.begin(connection) is None
    assert connection.in_transaction


def test_begin_transaction_is_refused_in_an_open_transaction(driver, connection):
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(ProgrammingError):
        driver.begin(connection)
    assert connection.in_transaction
    connection.commit()
    assert count(connection) == 1


def test_a_database_that_stays_busy_leaves_no_transaction(driver, connection, connect):
    connection.execute("BEGIN IMMEDIATE")
    late = connect(busy_timeout=0.05)
    with pytest.raises(Busy):
        driver.begin(late)
    assert not late.in_transaction
    connection.rollback()
    token = driver.begin(late)
    late.rollback()
    assert driver.was_applied(connection, token) is False


def test_inserting_the_token_takes_the_write_lock(driver, connection, connect):
    """After a BEGIN IMMEDIATE, other writers would wait for one more round trip."""
    driver.begin(connection)  # makes the table
    connection.commit()
    sent = []
    connection.set_trace_callback(sent.append)
    driver.begin(connection)
    assert [each.split()[:2] for each in sent[:2]] == [["BEGIN", "deferred"], ["INSERT", "INTO"]]
    with pytest.raises(Busy):
        connect(busy_timeout=0.01).execute("BEGIN IMMEDIATE")
