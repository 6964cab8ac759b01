"""Work that an operator has terminated is not repeated, by the driver or by `run_transaction`."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi import (
    Client,
    CommitUnknown,
    ConnectionLost,
    Interrupted,
    LockLost,
    OperationalError,
    Timeout,
)
from dqlite_node import LocalCluster
from tests.support.waiting import wait_until

ROWS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n)"
ENDLESS = f"{ROWS} SELECT max(i) FROM n"
MANY_ROWS = f"{ROWS} SELECT zeroblob(1000) FROM n"
RUNAWAY = f"DELETE FROM t WHERE ({ENDLESS})"
INSERT = "INSERT INTO t VALUES (2)"
WRITES = {
    "small": lambda db: db.execute(RUNAWAY),
    "large": lambda db: db.execute(f"{RUNAWAY} AND a != ?", [bytes(2 << 20)]),
    "many": lambda db: db.executemany(f"{RUNAWAY} AND a != ?", [(2,), (3,)]),
    "script": lambda db: db.executescript(f"{RUNAWAY}; {INSERT}"),
    "script with BEGIN": lambda db: db.executescript(f"BEGIN; {RUNAWAY}; {INSERT}; COMMIT"),
}


@pytest.fixture
def other(single, database):
    """Another connection. In the end, the table `t` must be as it was."""
    with closing(dqlite_dbapi.connect(single.addresses, database, autocommit=True)) as db:
        db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
        yield db
        assert db.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.fixture(params=["outcome", "raise"])
def connect(request, driver_open, other):
    return partial(driver_open, failover=request.param)


@pytest.fixture
def operator(single):
    with Client(single.addresses) as client:
        yield client


@pytest.fixture
def terminate(operator):
    def end(db):
        assert operator.terminate(db.executor.session.number)

    return end


@pytest.fixture
def error_of(operator, terminate, single, database):
    """Return the error of `call`, which is terminated once it runs away or waits for the lock."""

    def is_stuck(db):
        running = operator.inspect(single.addresses[0]).statements
        number = db.executor.session.number
        return any(each.session == number and "RECURSIVE" in each.sql for each in running) or any(
            lock.database == database and lock.waiting for lock in operator.write_locks()
        )

    def run(db, call):
        with ThreadPoolExecutor(1) as thread:
            result = thread.submit(call, db)
            wait_until(lambda: is_stuck(db))
            terminate(db)
            return result.exception()

    return run


def assert_terminated(error, kind=ConnectionLost):
    assert (type(error), error.is_retryable) == (kind, False)
    assert "an operator" in error.message


@pytest.mark.slow
@pytest.mark.parametrize("write", ["small", "large", "many", "script with BEGIN"])
@pytest.mark.parametrize("begin", ["deferred", "immediate", "concurrent"])
def test_terminated_first_write_of_a_transaction_is_not_retried(connect, error_of, begin, write):
    db = connect(begin=begin)
    assert_terminated(error_of(db, WRITES[write]))
    db.rollback()
    assert db.execute(INSERT).rowcount == 1


@pytest.mark.parametrize("write", ["small", "large", "many", "script"])
def test_terminated_autocommit_write_is_not_retried(connect, error_of, write):
    db = connect(autocommit=True)
    error = error_of(db, WRITES[write])
    if db.options.failover == "raise":
        assert type(error) is CommitUnknown
    else:
        assert_terminated(error, Interrupted)


@pytest.mark.parametrize("write", ["large", "many"])
@pytest.mark.parametrize("begin", ["BEGIN", "SAVEPOINT s"])
def test_terminated_write_after_begin_also_fails_the_commit(connect, error_of, begin, write):
    db = connect(autocommit=True)
    db.execute(begin)
    assert_terminated(error_of(db, WRITES[write]))
    with pytest.raises(ConnectionLost) as again:
        db.commit()
    assert_terminated(again.value)


@pytest.mark.slow
@pytest.mark.parametrize("write", ["large", "script with BEGIN"])
def test_resent_write_reports_its_termination(connect, error_of, proxy, write):
    proxy.trigger, proxy.mishaps = b"DELETE", ["request"]
    assert_terminated(error_of(connect([proxy.address]), WRITES[write]))


def test_termination_is_reported_despite_a_lost_temporary_table(connect, error_of):
    db = connect()
    db.executescript("CREATE TEMP TABLE own (a)")
    assert_terminated(error_of(db, WRITES["small"]))


@pytest.mark.parametrize(
    ("begin", "sql"), [("deferred", INSERT), ("immediate", INSERT), ("deferred", "BEGIN IMMEDIATE")]
)
def test_terminated_wait_for_the_write_lock_is_not_retried(connect, error_of, other, begin, sql):
    other.execute("BEGIN IMMEDIATE")
    assert_terminated(error_of(connect(begin=begin), lambda db: db.execute(sql)))


@pytest.mark.parametrize("sql", [INSERT, "BEGIN", "BEGIN IMMEDIATE", "SELECT 1"])
def test_terminated_idle_session_reconnects_silently(connect, terminate, sql):
    db = connect()
    db.execute(INSERT)
    db.rollback()
    terminate(db)
    db.execute(sql)
    assert db.execute(INSERT).rowcount == 1


@pytest.mark.slow
@pytest.mark.parametrize("sql", [RUNAWAY, ENDLESS], ids=["write", "read"])
@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("begin", ["immediate", "concurrent"])
def test_run_transaction_does_not_retry_a_terminated_statement(
    driver, connect, error_of, begin, exactly_once, sql
):
    db = connect()
    pool = driver.lender(db)
    run = partial(driver.run, pool, begin=begin, exactly_once=exactly_once)
    assert_terminated(error_of(db, lambda _: run(lambda tx: tx.execute(sql))))
    assert pool.lent == 1


@pytest.mark.parametrize("then", ["commit", "write", "catch", "lock", "fetch", "close", "skip"])
def test_run_transaction_does_not_retry_when_terminated_while_idle(
    driver, connect, terminate, then
):
    def function(tx):
        runs.append(tx.execute(INSERT))
        rows = tx.execute(MANY_ROWS if then in ("fetch", "close", "skip") else "SELECT 1")
        terminate(tx)
        write = partial(tx.execute, INSERT)
        steps = {"lock": partial(tx.acquire_lock, "a"), "fetch": rows.fetchall, "close": rows.close}
        if then == "catch":
            with suppress(ConnectionLost):
                write()
        elif then != "commit":
            steps.get(then, write)()

    runs = []
    with pytest.raises(ConnectionLost) as caught:
        driver.run(connect(), function)
    assert_terminated(caught.value)
    assert len(runs) == 1


@pytest.mark.parametrize("other_error", ["timeout", "lock", "rows"])
def test_another_error_does_not_hide_the_termination(
    driver, connect, terminate, other_error, monkeypatch
):
    def function(tx):
        runs.append(tx.execute(INSERT))
        if other_error == "lock":
            tx.acquire_lock("a")
        rows = tx.execute(MANY_ROWS if other_error == "rows" else "SELECT 1")
        terminate(tx)
        if other_error == "timeout":
            tx.executor.transaction.deadline = 0.0
            return
        with suppress(OperationalError):
            tx.execute(INSERT)
        with suppress(LockLost):
            tx.release_lock("a") if other_error == "lock" else rows.fetchall()

    monkeypatch.setattr("dqlite_dbapi.core.commit_outcome.FIRST_TIMEOUT", 60)
    runs = []
    with pytest.raises(ConnectionLost):
        driver.run(connect(transaction_timeout=600), function)
    assert len(runs) == 1


@pytest.mark.slow
def test_lookup_of_the_disconnect_reason_obeys_the_transaction_timeout(connect, proxy, monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.core.commit_outcome._REASON_TIMEOUT", 3600)
    monkeypatch.setattr("dqlite_dbapi.core.commit_outcome.MAX_SEARCH_TIME", 3600)
    db = connect([proxy.address], timeout=3600, transaction_timeout=3600)
    db.execute(INSERT)
    proxy.is_cut = True
    proxy.cut()
    db.executor.transaction.deadline = 0.0
    with pytest.raises(Timeout):
        db.commit()


def test_a_statement_that_breaks_each_connection_is_sent_twice(driver, connect, proxy):
    proxy.trigger, proxy.mishaps = INSERT.encode(), ["request"] * 3
    db = connect([proxy.address])
    with pytest.raises(ConnectionLost):
        driver.run(db, lambda tx: tx.execute(INSERT), begin="deferred", exactly_once=False)
    assert proxy.mishaps == ["request"]


def test_run_transaction_does_not_retry_a_terminated_commit(
    driver, connect, operator, terminate, other, database
):
    def function(tx):
        tx.execute(INSERT)
        runs.append(other.execute("BEGIN IMMEDIATE"))

    def commit_waits():
        return runs and any(x.database == database and x.waiting for x in operator.write_locks())

    db, runs = connect(begin="concurrent"), []
    with ThreadPoolExecutor(1) as thread:
        call = thread.submit(driver.run, db, function)
        wait_until(commit_waits)
        terminate(db)
        assert_terminated(call.exception())
    assert len(runs) == 1


def test_repeated_commit_after_termination_is_not_retryable(connect, terminate):
    db = connect()
    db.execute(INSERT)
    terminate(db)
    for _ in range(2):
        with pytest.raises(ConnectionLost) as caught:
            db.commit()
        assert_terminated(caught.value)


@pytest.mark.slow
def test_termination_is_not_retryable_when_the_leader_has_no_free_connections(driver_open):
    with LocalCluster(1, launcher=("sh", "-c", 'ulimit -n 256; exec "$@"', "sh")) as cluster:
        db = driver_open(cluster.addresses)
        db.execute("CREATE TABLE t (a)")
        with Client(cluster.addresses) as client:
            client.terminate(db.executor.session.number)
        with suppress(OperationalError):
            for _ in range(256):
                driver_open(cluster.addresses)
        with pytest.raises(ConnectionLost, match="an operator") as caught:
            db.execute(INSERT)
        assert not caught.value.is_retryable


def test_terminated_executemany_says_which_rows_are_committed(driver_open, error_of, monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.core.batch.executemany._MAX_ROWS", 1)
    db = driver_open(autocommit=True)
    db.execute("CREATE TABLE u (a)")
    sql = f"INSERT INTO u SELECT CASE WHEN ? THEN ({ENDLESS}) END"
    error = error_of(db, lambda _: db.executemany(sql, [(0,), (0,), (1,)]))
    assert db.execute("SELECT count(*) FROM u").fetchone() == (2,)
    assert "row 3 and later ones; the earlier rows are committed" in error.hint
