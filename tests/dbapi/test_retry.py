"""`run_transaction` and `was_applied` on real members, sync and asyncio by one body."""

from __future__ import annotations

import asyncio
import signal
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import Busy, BusySnapshot, CommitUnknown, IntegrityError, ProgrammingError
from dqlite_dbapi.aio import retry as aio_retry
from dqlite_dbapi.protocol import receipts


@pytest.fixture
def connect(driver_open):
    return driver_open


@pytest.fixture
def connection(connect):
    connection = connect()
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, value)")
    connection.commit()
    return connection


@pytest.fixture
def spoiled(connection, connect, proxy):
    """A connection through the proxy."""
    return connect([proxy.address])


@pytest.fixture(params=["plain members", "forgotten receipts"])
def only_tokens(request, monkeypatch):
    """No receipt tells the outcome of a COMMIT."""
    if request.param == "plain members":
        request.getfixturevalue("no_receipts")
        return
    ask = receipts.ask

    def ask_in_vain(leader, lost, serial):
        lost.enrolment = bytes(len(lost.enrolment))  # of which the member has no record
        return ask(leader, lost, serial)

    monkeypatch.setattr(receipts, "ask", ask_in_vain)


def insert(connection):
    return connection.execute("INSERT INTO t (value) VALUES ('x')").lastrowid


def count(connection, table="t"):
    return connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def left_by(connection):
    """Rows of transactions and of fences."""
    sql = "SELECT count(*) - count(fence), count(fence) FROM dqlite_transactions"
    return connection.execute(sql).fetchone()


# --- the answer to COMMIT is lost -----------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mishaps", "runs", "left"),
    [
        ([], 1, (1, 0)),
        (["answer"], 1, (1, 0)),
        (["request"], 2, (1, 1)),
        (["request", "answer"], 2, (1, 1)),
        (["request", "request"], 2, (1, 1)),
        (["request", "request", "answer", "answer"], 2, (1, 1)),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, list) else "",
)
@pytest.mark.usefixtures("only_tokens")
def test_lost_commit_is_resolved_by_token_and_applied_once(
    driver, connection, spoiled, proxy, mishaps, runs, left
):
    proxy.mishaps[:] = mishaps
    calls = []
    result = driver.run(spoiled, lambda db: calls.append(insert(db)) or calls[-1])
    assert (result, len(calls), count(connection), left_by(connection)) == (1, runs, 1, left)
    assert driver.run(spoiled, insert) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"autocommit": True},
        {"isolation_level": None},
        {"isolation_level": "EXCLUSIVE"},
        {"foreign_keys": True},
        {"foreign_keys": False},
        {"row_factory": sqlite3.Row},
        pytest.param({"row_factory": lambda cursor, row: 1 / 0}, id="row_factory that fails"),
        {"transaction_timeout": 5},
    ],
    ids=str,
)
@pytest.mark.usefixtures("only_tokens")
def test_lost_commit_is_resolved_under_any_connection_settings(
    driver, connection, connect, proxy, options
):
    spoiled = connect([proxy.address], **options)
    proxy.mishaps[:] = ["answer", "request"]
    assert [driver.run(spoiled, insert) for _ in range(2)] == [1, 2]
    assert (count(connection), left_by(connection)) == (2, (2, 1))


@pytest.mark.parametrize("failover", ["outcome", "raise"])
@pytest.mark.parametrize(("mishap", "runs"), [("answer", 1), ("request", 2), ("one-sided", 2)])
def test_lost_commit_is_resolved_by_receipt_without_an_extra_token_row(
    driver, connection, connect, proxy, failover, mishap, runs
):
    proxy.mishaps[:] = [mishap]
    calls = []
    driver.run(connect([proxy.address], failover=failover), lambda db: calls.append(insert(db)))
    assert (len(calls), count(connection), left_by(connection)) == (runs, 1, (1, 0))


@pytest.mark.parametrize("earlier", ["commit", "rollback"])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_was_applied_is_refused_in_an_open_write_transaction(driver, connection, earlier, end):
    token = driver.begin(connection)
    getattr(connection, earlier)()
    insert(connection)
    with pytest.raises(ProgrammingError, match="commit or roll back first"):
        driver.was_applied(connection, token)
    getattr(connection, end)()
    assert count(connection) == (end == "commit")
    assert driver.was_applied(connection, token) is (earlier == "commit")


def test_was_applied_is_allowed_in_a_transaction_that_has_only_read(driver, connection, connect):
    token = driver.begin(connection)
    connection.commit()
    reader = connect(begin="immediate")
    count(reader)
    assert reader.in_transaction
    assert driver.was_applied(reader, token) is True


def test_was_applied_in_a_lost_transaction_accepts_only_its_own_token(driver, spoiled, proxy):
    earlier = driver.begin(spoiled)
    spoiled.commit()
    own = driver.begin(spoiled)
    proxy.cut()
    with pytest.raises(dqlite_dbapi.ConnectionLost):
        insert(spoiled)
    with pytest.raises(ProgrammingError):
        driver.was_applied(spoiled, earlier)
    assert driver.was_applied(spoiled, own) is False


@pytest.mark.slow
@pytest.mark.parametrize(("mishap", "was_applied"), [("answer", True), ("request", False)])
def test_commit_unknown_during_an_outage_is_resolved_later_by_token(
    driver, connection, connect, proxy, mishap, was_applied
):
    spoiled = connect([proxy.address])

    def cut(db):
        insert(db)
        spoiled.timeout, proxy.is_cut = 1, True

    proxy.mishaps[:] = [mishap]
    with pytest.raises(CommitUnknown) as caught:
        driver.run(spoiled, cut, deadline=0.5)
    assert not caught.value.is_retryable
    for _ in range(2):
        assert driver.was_applied(connection, caught.value.token) is was_applied
    assert count(connection) == was_applied


def test_was_applied_raises_commit_unknown_if_it_cannot_connect(
    driver, connection, single, database
):
    token = driver.begin(connection)
    connection.commit()
    opener = driver.opener(single.addresses, database)
    failures = [dqlite_dbapi.PoolTimeout("busy"), dqlite_dbapi.NoLeader("down")]

    def open_late():
        if failures:
            raise failures.pop()
        return opener()

    with pytest.raises(CommitUnknown) as caught:
        driver.was_applied(open_late, token, deadline=0)
    assert (caught.value.token, caught.value.is_retryable) == (token, False)
    assert driver.was_applied(open_late, token, deadline=600)


def test_commit_unknown_is_raised_without_exactly_once(driver, connection, connect, proxy):
    spoiled = connect([proxy.address], failover="raise")
    proxy.mishaps[:] = ["answer"]
    with pytest.raises(CommitUnknown) as caught:
        driver.run(spoiled, insert, exactly_once=False)
    assert caught.value.token is None
    assert count(connection) == 1
    with pytest.raises(dqlite_dbapi.OperationalError):
        left_by(connection)


@pytest.mark.slow
def test_a_cancel_during_commit_is_not_followed_by_another_attempt(
    driver, connection, spoiled, proxy
):
    proxy.mishaps[:] = [spoiled.cancel]
    with pytest.raises(CommitUnknown) as caught:
        driver.run(spoiled, insert)
    assert driver.was_applied(spoiled, caught.value.token)
    assert (count(connection), left_by(connection)) == (1, (1, 0))


@pytest.mark.parametrize("driver", ["sync"], indirect=True)
def test_ctrl_c_during_commit_provides_the_token(driver, connection, spoiled, proxy):
    main = threading.main_thread().ident
    proxy.mishaps[:] = [lambda: signal.pthread_kill(main, signal.SIGINT)]
    with pytest.raises(KeyboardInterrupt) as caught:
        driver.run(spoiled, insert)
    assert driver.was_applied(spoiled, caught.value.__cause__.token)
    assert (count(connection), spoiled.in_transaction) == (1, False)


# --- what is run again, and what is not -----------------------------------------------------------


@pytest.mark.parametrize("error", [ValueError, IntegrityError, CommitUnknown])
def test_non_retryable_errors_roll_back_and_are_raised_at_once(driver, connection, error):
    def failing(db):
        insert(db)
        raise error("no")

    with pytest.raises(error):
        driver.run(connection, failing)
    assert (count(connection), connection.in_transaction) == (0, False)
    assert driver.run(connection, insert) == 1


def test_busy_database_is_retried(driver, connection, connect):
    waiting = connect(busy_timeout=0.01)
    connection.execute("BEGIN IMMEDIATE")
    told = []

    def on_retry(error, failures):
        told.append((type(error), failures))
        if failures == 2:
            threading.Thread(target=connection.rollback).start()

    driver.run(waiting, insert, on_retry=on_retry)
    assert told[:2] == [(Busy, 1), (Busy, 2)]


def test_stale_snapshot_is_retried(driver, connection, connect):
    other = connect(autocommit=True)
    seen = []

    def add_one(db):
        seen.append(count(db))
        if len(seen) == 1:
            insert(other)
        db.execute("INSERT INTO t (value) VALUES (?)", (seen[-1],))

    errors = []
    driver.run(
        connection,
        add_one,
        begin="deferred",
        exactly_once=False,
        on_retry=lambda error, _: errors.append(type(error)),
    )
    assert (seen, errors, count(connection)) == ([0, 1], [BusySnapshot], 2)


@pytest.mark.parametrize(
    ("end", "kept"),
    [
        (lambda db: db.commit(), 1),
        (lambda db: db.execute("COMMIT"), 1),
        (lambda db: db.rollback(), 0),
        (lambda db: [db.commit(), insert(db)], 1),
        (lambda db: db.execute("INSERT OR ROLLBACK INTO t (id) SELECT id FROM t"), 0),
    ],
    ids=["commit", "COMMIT", "rollback", "commit and begin", "by SQLite"],
)
def test_a_function_must_not_end_the_transaction(driver, connection, end, kept):
    def function(db):
        insert(db)
        try:
            end(db)
        except IntegrityError:
            return

    with pytest.raises(ProgrammingError):
        driver.run(connection, function)
    assert (count(connection), connection.in_transaction) == (kept, False)


def test_function_may_use_savepoints(driver, connection):
    def function(db):
        insert(db)
        for ending in ("RELEASE s", "ROLLBACK TO s"):
            db.execute("SAVEPOINT s")
            insert(db)
            db.execute(ending)

    driver.run(connection, function)
    assert count(connection) == 2


def test_run_transaction_refuses_and_preserves_an_open_transaction(driver, connection):
    insert(connection)
    with pytest.raises(ProgrammingError):
        driver.run(connection, insert)
    assert connection.in_transaction
    connection.commit()
    assert count(connection) == 1


def test_a_transaction_inside_another_is_refused(driver, connection):
    with pytest.raises(ProgrammingError):
        driver.run(connection, lambda db: driver.run(connection, insert))
    assert (count(connection), connection.in_transaction) == (0, False)


# --- sources, and what the token leaves alone -----------------------------------------------------


def test_retry_with_an_exhausted_iterator_is_refused(driver, connection):
    rows = ((str(number),) for number in range(50))
    attempts = []

    def fill(connection):
        attempts.append(1)
        connection.executemany("INSERT INTO t (value) VALUES (?)", rows)
        if len(attempts) == 1:
            raise Busy("once")

    with pytest.raises(ProgrammingError):
        driver.run(connection, fill)
    assert count(connection) == 0


def test_each_attempt_checks_out_a_connection(driver, connection, spoiled, proxy):
    pool = driver.lender(spoiled)
    proxy.mishaps[:] = ["request"]
    assert driver.run(pool, insert) == 1
    assert (pool.lent, pool.returned) == (2, 2)


def test_connection_from_a_factory_is_closed_after_use(driver, connection, single, database):
    opened = []

    def function(db):
        opened.append(db)
        return insert(db)

    assert driver.run(driver.opener(single.addresses, database), function) == 1
    assert [db.closed for db in opened] == [True]


class LendsSomethingElse:
    """As SQLAlchemy's sessions do."""

    def connection(self):
        return nullcontext(object())


@pytest.mark.parametrize("source", [None, 1, "127.0.0.1:9001", object(), LendsSomethingElse()])
def test_invalid_connection_source_is_refused(driver, source):
    with pytest.raises(dqlite_dbapi.InterfaceError):
        driver.run(source, insert)


def test_clients_can_create_the_token_table_concurrently(driver, connection, connect):
    connections = [connect() for _ in range(4)]
    start = threading.Barrier(4)

    def client(own):
        start.wait()
        return driver.run(own, insert)

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(client, connections)) == [1, 2, 3, 4]
    assert left_by(connection) == (4, 0)


def test_token_affects_neither_last_rowid_nor_total_changes(driver, connection):
    connection.execute("INSERT INTO t (id) VALUES (41)")
    connection.commit()
    before = connection.total_changes

    def function(db):
        assert db.execute("SELECT last_insert_rowid()").fetchone() == (41,)
        cursor = db.execute("INSERT INTO t (value) VALUES (last_insert_rowid())")
        return cursor.lastrowid, cursor.rowcount

    assert driver.run(connection, function) == (42, 1)
    assert connection.total_changes == before + 1
    assert connection.execute("SELECT value FROM t WHERE id = 42").fetchone() == (41,)


def test_temp_table_does_not_shadow_the_token_table(driver, connection):
    connection.execute("CREATE TEMP TABLE dqlite_transactions (a)")
    connection.commit()
    driver.run(connection, insert)
    assert count(connection, "temp.dqlite_transactions") == 0
    assert count(connection, "main.dqlite_transactions") == 1


@pytest.mark.parametrize("exactly_once", [True, False])
def test_read_only_connection_reads_without_a_token(driver, connection, exactly_once):
    connection.execute("PRAGMA query_only = 1")
    assert driver.run(connection, count, exactly_once=exactly_once) == 0
    with pytest.raises(dqlite_dbapi.OperationalError) as caught:
        driver.run(connection, insert, exactly_once=exactly_once)
    assert caught.value.name == "SQLITE_READONLY"


# --- asyncio only ---------------------------------------------------------------------------------


def test_task_cancelled_during_commit_provides_the_token(single, database, proxy):
    async def insert_async(db):
        await db.execute("INSERT INTO t (value) VALUES ('x')")

    async def scenario():
        async with dqlite_dbapi.aio.connect(proxy.address, database) as db:
            await db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, value)")
            await db.commit()
            loop = asyncio.get_running_loop()
            task = asyncio.create_task(aio_retry.run_transaction(db, insert_async))
            proxy.mishaps[:] = [lambda: loop.call_soon_threadsafe(task.cancel)]
            with pytest.raises(asyncio.CancelledError) as caught:
                await task
            assert await aio_retry.was_applied(db, caught.value.__cause__.token)
            assert not db.in_transaction

    asyncio.run(scenario())


@pytest.mark.parametrize("at", ["BEGIN", "work", "COMMIT"])
def test_a_cancelled_task_leaves_a_connection_that_can_be_used(single, database, at):
    async def scenario():
        async with dqlite_dbapi.aio.connect(single.addresses, database) as db:
            await db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, value)")
            await db.commit()
            task = asyncio.current_task()
            db.set_trace_callback(lambda sql: sql.startswith(at) and task.cancel())

            async def work(db):
                await db.execute("INSERT INTO t (value) VALUES ('x')")
                if at == "work":
                    task.cancel()
                await db.execute("INSERT INTO t (value) VALUES ('y')")
                if at == "COMMIT":
                    task.cancel()

            with pytest.raises(asyncio.CancelledError) as caught:
                await aio_retry.run_transaction(db, work)
            assert not db.in_transaction
            db.set_trace_callback(None)
            unknown = caught.value.__cause__
            assert (unknown is not None) == (at == "COMMIT")
            rows = 2 * await aio_retry.was_applied(db, unknown.token) if unknown else 0
            assert await (await db.execute("SELECT count(*) FROM t")).fetchone() == (rows,)

    asyncio.run(scenario())
