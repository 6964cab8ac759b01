"""`begin="concurrent"`: who follows the option, what a conflict leaves, and plain leaders."""

from __future__ import annotations

import asyncio
import json
import secrets
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi import BusySnapshot, Client, ConnectionPool, aio
from dqlite_dbapi.cli.main import cli
from dqlite_dbapi.cli.status import table_lines
from dqlite_dbapi.cli.status_server import page
from dqlite_dbapi.cli.status_server.metrics import HealthGauges
from dqlite_dbapi.protocol import concurrency
from dqlite_dbapi.protocol.backoff import StatementRetries
from dqlite_node import LocalCluster
from tests.support.locks import write_lock_error
from tests.support.plain import plain

READ, ADD = "SELECT n FROM t WHERE id = 1", "UPDATE t SET n = n + 1 WHERE id = 1"
INSERT = "INSERT INTO t (n) VALUES (7)"
SLOW = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 700000) SELECT max(i) FROM n"
PATIENT = {"busy_timeout": 60, "timeout": 120}


@pytest.fixture
def other(single, database):
    """An ordinary writer. If it had to wait for the end of a transaction, its test would fail."""
    with closing(dqlite_dbapi.connect(single.addresses, database, **PATIENT)) as connection:
        connection.autocommit = True
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        connection.execute("INSERT INTO t VALUES (1, 0)")
        yield connection


def numbers(connection):
    return [n for (n,) in connection.execute("SELECT n FROM t ORDER BY id").fetchall()]


@pytest.mark.parametrize("first", [None, "BEGIN", "SAVEPOINT s"])
def test_others_write_while_a_transaction_is_idle(connect, other, first):
    db = connect(begin="concurrent")
    if first:
        db.execute(first)
    key = db.execute(INSERT).lastrowid
    other.execute(ADD)
    assert numbers(other) == [1]
    db.commit()
    assert other.execute("SELECT * FROM t").fetchall() == [(1, 1), (key, 7)]


def test_a_read_begins_no_transaction(connect, other):
    db = connect(begin="concurrent")
    db.execute(READ).fetchall()
    db.execute("CREATE TABLE IF NOT EXISTS t (id)")
    assert (db.in_transaction, db.isolation_level) == (False, "")


def test_after_a_conflict_readers_of_that_row_need_no_lock(connect, other):
    db = connect(begin="concurrent")
    db.execute("BEGIN")
    db.execute(READ).fetchall()
    other.execute(ADD)
    with pytest.raises(BusySnapshot):
        db.execute(INSERT)
    db.rollback()
    other.execute("BEGIN IMMEDIATE")
    db.execute("BEGIN")
    assert db.execute(READ).fetchall() == [(1,)]


@pytest.mark.parametrize("begin", ["deferred", "concurrent"])
def test_begin_concurrent_in_sql_fails_with_a_hint_at_the_option(connect, begin):
    with pytest.raises(dqlite_dbapi.OperationalError, match="syntax error") as caught:
        connect(begin=begin).execute("BEGIN CONCURRENT")
    assert "begin=concurrent" in caught.value.hint


@pytest.mark.parametrize(
    ("first", "hint"),
    [
        (
            "BEGIN IMMEDIATE",
            "begin=concurrent, idle transactions let others write, but must be retr",
        ),
        ("BEGIN DEFERRED", "begin=concurrent"),
        ("CREATE TABLE u (id)", "cannot be parked, since it has run DDL"),
    ],
)
def test_explicit_begin_mode_or_ddl_keeps_the_write_lock(connect, other, first, hint):
    db = connect(begin="concurrent")
    db.execute(first)
    db.execute(INSERT)
    assert hint in write_lock_error(other).hint


def test_busy_hint_does_not_suggest_concurrent_mode_if_already_set(connect, other):
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(dqlite_dbapi.Busy) as caught:
        connect(begin="concurrent", busy_timeout=0.01).execute(ADD)
    assert "write lock" in caught.value.hint
    assert "begin=" not in caught.value.hint


@pytest.mark.parametrize(
    ("before", "reads"),
    [
        ("CREATE TEMP TABLE scratch (n)", []),
        (READ, ["PRAGMA table_info(t)"]),
        (READ, ["SELECT changes()"]),
        (READ, [f"SELECT '{'x' * 15000}' AS x"] * 20),
    ],
)
def test_a_block_that_cannot_be_replayed_locks_before_it_writes(other, before, reads):
    with closing(dqlite_dbapi.connect(other.options, begin="concurrent", autocommit=True)) as db:
        db.execute(before)
        with db.transaction():
            for sql in (READ, *reads):
                assert db.execute(sql).fetchall()
            write_lock_error(other)
            db.execute(ADD)
    assert numbers(other) == [1]


@pytest.mark.parametrize("read", ["SELECT zeroblob(900000)", SLOW, "SELECT * FROM missing"])
def test_a_block_writes_after_any_read_and_an_unrelated_commit(other, read):
    db = dqlite_dbapi.connect(other.options, begin="concurrent")
    with closing(db), db.transaction():
        db.execute(READ).fetchall()
        with suppress(dqlite_dbapi.OperationalError):
            db.execute(read).fetchall()
        other.execute(INSERT)
        db.execute(ADD)
    assert numbers(other) == [1, 7]


@pytest.mark.parametrize("last", ["COMMIT", INSERT, "SELECT 1 FROM t"])
def test_a_conflict_names_the_statement_and_lasts_until_the_rollback(connect, other, last):
    db = connect(begin="concurrent")
    db.execute(INSERT)
    db.execute(READ).fetchall()
    other.execute(ADD)
    with pytest.raises(BusySnapshot) as caught:
        db.execute(last)
    assert READ in str(caught.value)
    assert caught.value.is_retryable
    assert "rollback()" in caught.value.hint
    for call in (db.commit, lambda: db.execute(INSERT), lambda: db.executemany(INSERT, [(), ()])):
        with pytest.raises(BusySnapshot):
            call()
    db.rollback()
    db.execute(ADD)
    db.commit()
    assert numbers(other) == [2]


def test_a_conflict_in_an_inner_block_fails_the_outer_one(single, database, other):
    with closing(dqlite_dbapi.connect(single.addresses, database, begin="concurrent")) as db:

        def work():
            with db.transaction():
                db.execute(INSERT)
                with suppress(BusySnapshot), db.transaction():
                    db.execute(READ).fetchall()
                    other.execute(ADD)

        with db.lock("kept"):  # which a new connection would lack
            with pytest.raises(BusySnapshot):
                work()
            assert (db.in_transaction, numbers(db)) == (False, [1])


def test_a_pool_takes_the_option_and_gets_a_clean_connection_back(single, database, other):
    url = f"dqlite://{single.addresses[0]}/{database}?begin=concurrent"

    def work(pool):
        with pool.connection() as db:
            db.execute(ADD)
            db.execute(READ).fetchall()
            other.execute(ADD)

    with ConnectionPool(url, min_size=1, max_size=1) as pool:
        for _ in range(2):
            with pytest.raises(BusySnapshot):
                work(pool)
    assert numbers(other) == [2]


@pytest.mark.parametrize(
    ("option", "argument"),
    [({"begin": "concurrent"}, {}), ({}, {"begin": "concurrent"})],
    ids=["option", "argument"],
)
def test_first_concurrent_run_transaction_lets_others_write(
    driver, driver_open, other, option, argument
):
    def work(db):
        db.execute(INSERT)
        other.execute(ADD)

    driver.run(driver_open(**option), work, retries=0, **argument)
    assert numbers(other) == [1, 7]


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("retries", [0, None])
def test_begin_is_marked_as_retried_only_if_retries_are_enabled(
    driver, driver_open, exactly_once, retries
):
    db, sent = driver_open(begin="concurrent"), []
    db.set_trace_callback(sent.append)
    driver.run(db, lambda _: None, exactly_once=exactly_once, retries=retries)
    driver.begin(db)
    marks = ["/*retried*/" in sql for sql in sent if "/*concurrent*/" in sql]
    assert (marks[0], marks[-1]) == (retries is None, False)


def test_begin_argument_overrides_the_connection_option(driver, driver_open, other):
    driver.run(
        driver_open(begin="concurrent"), lambda _: write_lock_error(other), begin="immediate"
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "conflicts"), [({}, 2), ({"retries": 1}, 1), ({"exactly_once": False}, 2)]
)
def test_retry_holds_the_write_lock_after_repeated_conflicts(
    driver, driver_open, other, options, conflicts
):
    errors = []

    def work(db):
        [(n,)] = db.execute(READ).fetchall()
        db.execute("UPDATE t SET n = ? WHERE id = 1", (n + 10,))
        if len(errors) < conflicts:
            other.execute(ADD)
        else:
            write_lock_error(other)

    db = driver_open(begin="concurrent")
    driver.run(db, work, on_retry=lambda error, _: errors.append(type(error)), **options)
    assert errors == [BusySnapshot] * conflicts
    assert numbers(other) == [conflicts + 10]


@pytest.mark.parametrize("mishap", ["request", "answer"])
@pytest.mark.parametrize("has_tokens", [True, False])
def test_a_lost_commit_is_applied_once(driver, driver_open, proxy, other, mishap, has_tokens):
    if has_tokens:  # else the COMMIT of their table is lost
        dqlite_dbapi.run_transaction(other, lambda _: None)
    proxy.mishaps.append(mishap)
    driver.run(driver_open([proxy.address], begin="concurrent"), lambda db: db.execute(INSERT))
    assert (proxy.mishaps, numbers(other)) == ([], [0, 7])


def test_idle_transaction_cannot_commit_after_was_applied_returned_false(
    driver, driver_open, other
):
    db = driver_open(begin="concurrent")
    token = driver.begin(db)
    db.execute(INSERT)
    assert not dqlite_dbapi.was_applied(other, token)
    with pytest.raises(BusySnapshot):
        driver.commit(db)
    assert numbers(other) == [0]


def test_status_and_metrics_count_replays_and_conflicts(connect, other, single):
    parked, failed = connect(begin="concurrent"), connect(begin="concurrent")
    with Client(single.addresses) as client:
        before = client.health(30).concurrency
        parked.execute(INSERT)
        failed.execute(f"{ADD} RETURNING n").fetchall()
        other.execute(ADD)
        with pytest.raises(BusySnapshot):
            failed.commit()
        health = client.health(30)
    counts = health.concurrency
    assert counts.parked >= 1
    assert counts.replays > before.replays
    assert counts.conflicts == before.conflicts + 1
    assert f"concurrent transactions: {counts.describe()}" in table_lines(health)
    assert "Concurrent transactions" in page._concurrency(health)
    gauges = HealthGauges(None)
    gauges.update(health)
    values = {each.name: each.samples[0].value for each in gauges.collect() if each.samples}
    for name in concurrency.Concurrency._fields:
        assert values[f"dqlite_concurrent_{name}"] == getattr(counts, name)
    words = ["cluster", "status", single.addresses[0], "--json", "--timeout", "30"]
    shown = json.loads(CliRunner().invoke(cli, words).stdout)["concurrency"]
    assert shown["conflicts"] == counts.conflicts


@pytest.mark.slow
def test_plain_leader_runs_ordinary_transactions_and_the_driver_warns_once(own_log):
    with LocalCluster(1, launcher=plain()) as cluster:
        db = dqlite_dbapi.connect(cluster.addresses, begin="concurrent")
        with closing(db):
            db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
            db.commit()
            db.execute(INSERT)
            db.commit()
            with db.transaction():
                assert db.executor.transaction.has_write_lock  # so it can write what it reads
            dqlite_dbapi.run_transaction(db, lambda db: db.execute(ADD))
            assert numbers(db) == [8]
        with Client(cluster.addresses) as client:
            assert client.health(30).concurrency is None
    assert sum("begin=concurrent has no effect" in text for text in own_log.messages) == 1


@pytest.mark.slow
def test_rights_hold_for_concurrent_transactions():
    with (
        LocalCluster(1, secret=secrets.token_hex(32)) as cluster,
        Client(cluster.addresses, **cluster.client_options) as client,
        ExitStack() as stack,
    ):

        def log_in(user, role):
            login = {"user": user, "password": client.add_user(user, role=role), **PATIENT}
            connection = dqlite_dbapi.connect(cluster.addresses, begin="concurrent", **login)
            return stack.enter_context(closing(connection))

        stays, leaves = log_in("stays", "client"), log_in("leaves", "client")
        stays.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        leaves.execute(INSERT)
        dqlite_dbapi.run_transaction(stays, lambda db: db.execute(INSERT))
        client.remove_user("leaves")
        with pytest.raises(dqlite_dbapi.Error):
            leaves.commit()
        reader = log_in("reader", "reader")
        with reader.transaction():
            assert numbers(reader) == [7]
            with pytest.raises(dqlite_dbapi.PermissionDenied):
                reader.execute(INSERT)


def fail_for_the_lock(db, other, sql):
    db.execute(INSERT)
    db.execute("SAVEPOINT s")
    db.execute(ADD)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(dqlite_dbapi.Busy):
        db.execute(sql)
    other.execute("ROLLBACK")


@pytest.mark.parametrize("rolls_back", [False, True])
def test_commit_that_timed_out_on_the_write_lock_is_never_applied(connect, other, rolls_back):
    db = connect(begin="concurrent", busy_timeout=0.05)
    fail_for_the_lock(db, other, "COMMIT")
    for again in (db.commit, lambda: db.execute("COMMIT")):
        with pytest.raises(dqlite_dbapi.OperationalError, match="not only commit"):
            again()
    if rolls_back:
        db.execute("ROLLBACK")
    db.execute(INSERT)
    db.commit()
    assert numbers(other) == [0, 7]


@pytest.mark.parametrize("sql", ["RELEASE s", "ROLLBACK TO s"])
def test_savepoint_that_times_out_on_the_write_lock_fails_the_transaction(connect, other, sql):
    db = connect(begin="concurrent", busy_timeout=0.05)
    with db.lock("job"):
        fail_for_the_lock(db, other, sql)
        for call in (db.commit, lambda: db.execute(READ), lambda: db.execute(INSERT)):
            with pytest.raises(dqlite_dbapi.OperationalError, match="was rolled back") as caught:
                call()
            assert caught.value.is_retryable
        db.rollback()
        assert (numbers(db), db.locks) == ([0], {"job"})


def test_a_task_that_is_cancelled_between_two_attempts_commits_nothing(other, monkeypatch):
    def cancel_in_pause(*_):
        asyncio.current_task().cancel()
        return 1

    async def work():
        db = await aio.connect(other.options, begin="concurrent", busy_timeout=0.05)
        await db.execute("SAVEPOINT s")
        await db.execute(ADD)
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(asyncio.CancelledError):
            await db.execute("ROLLBACK TO s")
        other.execute("ROLLBACK")
        with pytest.raises(dqlite_dbapi.OperationalError):
            await db.commit()
        await db.close()

    monkeypatch.setattr(StatementRetries, "busy_pause", cancel_in_pause)
    asyncio.run(work())
    assert numbers(other) == [0]


def test_a_commit_that_is_cancelled_while_it_waits_is_not_stored_later(other):
    with closing(dqlite_dbapi.connect(other.options, begin="concurrent")) as db:
        db.execute(INSERT)
        other.execute("BEGIN IMMEDIATE")
        with ThreadPoolExecutor(1) as threads:
            commit = threads.submit(db.commit)
            while wait([commit], 0.05).not_done:
                db.cancel()
        assert isinstance(commit.exception(), dqlite_dbapi.OperationalError)
        assert not db.in_transaction
        other.execute("ROLLBACK")
        with pytest.raises(dqlite_dbapi.OperationalError):
            db.commit()


@pytest.mark.slow
@pytest.mark.parametrize("begin", ["concurrent", "deferred"])
def test_busy_error_from_key_ordering_suggests_ordered_keys_false(connect, other, begin):
    db = connect(begin="concurrent")
    db.execute(INSERT)
    db.execute("SELECT count(*) FROM t WHERE n < 0").fetchall()
    other.execute(INSERT)
    with pytest.raises(BusySnapshot):
        db.commit()
    db.rollback()
    db.execute(INSERT)
    with pytest.raises(dqlite_dbapi.Busy) as caught:
        connect(begin=begin, busy_timeout=1).execute(INSERT)
    assert "take turns" in caught.value.hint
    assert "ordered_keys=false" in caught.value.hint

    db.execute("PRAGMA user_version = 1")  # now it keeps the write lock, too
    hint = write_lock_error(other).hint
    assert "has held the write lock" in hint
    assert "ordered_keys=false" in hint


@pytest.mark.parametrize("way", ["implicit", "BEGIN", "block", "run_transaction"])
def test_without_ordered_keys_a_later_key_may_commit_first(driver, driver_open, other, way):
    def work(db):
        db.execute(INSERT)
        other.executescript(f"BEGIN; {INSERT}; {ADD}; COMMIT")
        db.execute(ADD)

    db = driver_open(begin="concurrent", ordered_keys=False, autocommit=way != "implicit")
    if way == "run_transaction":
        driver.run(db, work)
    elif way == "block":
        with db.transaction():
            work(db)
    else:
        if way == "BEGIN":
            db.execute("BEGIN")
        work(db)
        db.commit()
    assert numbers(other) == [2, 7, 7]
