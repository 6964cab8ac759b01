"""What users of `sqlite3` expect beyond PEP 249: scripts, isolation levels, counters."""

from __future__ import annotations

import logging
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite_dbapi
from dqlite_dbapi import (
    NUMBER,
    STRING,
    Error,
    Interrupted,
    OperationalError,
    ProgrammingError,
    Timeout,
)
from tests.support.statements import wait_until_running

pytestmark = pytest.mark.versions

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {}) "
SERIES = NUMBERS + "SELECT i FROM n"
LONG = NUMBERS.format(10**12) + "SELECT count(*) FROM n"


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


# -- executescript


def test_a_script_runs_statement_by_statement(connection, table):
    connection.executescript(
        """-- a comment; with a semicolon
        /* another */ CREATE TABLE u (a); INSERT INTO u VALUES ('x;y');
        CREATE TRIGGER g AFTER INSERT ON u BEGIN DELETE FROM t; SELECT 1; END;
        INSERT INTO u VALUES (2); SELECT * FROM u"""
    )
    assert not connection.in_transaction
    assert count(connection) == 0


def test_script_commits_the_open_transaction(connect, connection, table):
    connection.execute("DELETE FROM t WHERE id = 1")
    connection.executescript("SELECT 1")
    assert count(connect()) == 2


def test_failed_script_with_begin_can_be_rolled_back(connect, connection, table):
    with pytest.raises(Error):
        connection.executescript("BEGIN; DELETE FROM t; SELECT * FROM nothing; COMMIT")
    connection.rollback()
    assert count(connect()) == 3


# -- isolation level and autocommit


def test_isolation_level_none_is_autocommit(connect, connection, table):
    assert connection.isolation_level == ""
    connection.execute("DELETE FROM t WHERE id = 1")
    connection.isolation_level = None
    assert (connection.isolation_level, connection.autocommit) == (None, True)
    assert count(connect()) == 2
    connection.execute("DELETE FROM t WHERE id = 2")
    assert count(connect()) == 1
    connection.isolation_level = "IMMEDIATE"
    connection.execute("DELETE FROM t WHERE id = 3")
    assert (connection.in_transaction, connection.autocommit) == (True, False)
    assert count(connect()) == 1


@pytest.mark.parametrize(
    ("options", "level"),
    [
        ({}, ""),
        ({"isolation_level": None}, None),
        ({"isolation_level": "exclusive"}, "EXCLUSIVE"),
        ({"autocommit": True}, None),
        ({"autocommit": -1}, ""),
        ({"begin": "immediate"}, "IMMEDIATE"),
    ],
)
def test_connect_options_determine_isolation_level(connect, options, level):
    assert connect(**options).isolation_level == level


@pytest.mark.parametrize(("name", "value"), [("isolation_level", "DIRTY"), ("autocommit", 7)])
def test_invalid_isolation_level_and_autocommit_are_refused(connection, name, value):
    with pytest.raises(ValueError, match=str(value)):
        setattr(connection, name, value)


# -- counters, description


def test_total_changes_counts_modified_rows(connection, table):
    before = connection.total_changes
    connection.execute("UPDATE t SET value = 1")
    connection.executemany("DELETE FROM t WHERE id = ?", [(1,), (2,)])
    connection.execute("CREATE TABLE u (a)")
    assert connection.total_changes - before == 5


def test_description_has_type_codes(connection):
    cursor = connection.execute("SELECT 1, 'a', NULL")
    number, string, null = (column[1] for column in cursor.description)
    assert number == NUMBER
    assert string == STRING
    assert null not in (NUMBER, STRING)
    empty = connection.execute("SELECT 1 WHERE 0").description
    assert [column[:2] for column in empty] == [("1", None)]


# -- watching


def test_statements_are_traced(connection, table):
    seen = []
    connection.set_trace_callback(seen.append)
    connection.execute("SELECT ? AS öä€", (1,))
    connection.set_trace_callback(None)
    connection.execute("SELECT 2")
    assert seen == ["SELECT ? AS öä€"]


def test_slow_statements_are_logged_without_their_values(connect, caplog):
    with caplog.at_level(logging.WARNING, "dqlite_dbapi"):
        connection = connect(slow_query=0)
        connection.execute("SELECT ?, 'hunter2'", ("hunter2",))
        connection.execute("CREATE TABLE t (a, b)")
        connection.executemany("INSERT INTO t VALUES (?, 'hunter2')", [(1,), (2,), (3,)])
    assert "VALUES (?, ?)" in caplog.text
    assert "SELECT ?, ?" in caplog.text
    assert "hunter2" not in caplog.text


def test_listener_gets_the_connect_event(connect):
    seen = []
    connection = connect(events=seen.append)
    assert [(event.kind, event.address) for event in seen] == [
        ("connect", connection.server.address)
    ]


def test_listener_exception_is_logged_and_ignored(connect, caplog):
    with caplog.at_level(logging.ERROR, "dqlite_dbapi"):
        assert connect(events=lambda event: 1 / 0).execute("SELECT 1").fetchone() == (1,)
    assert "ZeroDivisionError" in caplog.text


# -- time and cancelling


def test_statement_times_out_and_the_connection_stays_usable(connection):
    connection.timeout = 0.2
    with pytest.raises(Timeout):
        connection.execute(LONG)
    connection.timeout = 30
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_expired_transaction_times_out_and_can_be_rolled_back(connect, table):
    connection = connect(transaction_timeout=60)
    connection.execute("DELETE FROM t WHERE id = 1")
    connection.executor.transaction.deadline -= 60  # as if that time had passed
    with pytest.raises(Timeout):
        connection.execute("DELETE FROM t WHERE id = 2")
    connection.rollback()
    connection.execute("DELETE FROM t WHERE id = 3")
    connection.commit()
    assert count(connection) == 2


@pytest.mark.parametrize("inside", [False, True], ids=["idle", "in a transaction"])
def test_cancel_interrupts_a_query_and_keeps_the_transaction(connection, table, inside):
    if inside:
        connection.execute("DELETE FROM t")
    with ThreadPoolExecutor() as threads:
        running = threads.submit(connection.execute, LONG)
        wait_until_running(connection)
        connection.cancel()
    with pytest.raises(Interrupted) as caught:
        running.result()
    assert isinstance(caught.value, OperationalError)
    assert not caught.value.is_disconnect
    assert caught.value.name == "SQLITE_INTERRUPT"
    assert connection.in_transaction is inside
    assert count(connection) == (0 if inside else 3)
    connection.rollback()
    assert count(connection) == 3


def test_interrupt_on_an_idle_connection_does_nothing(connection, table):
    connection.execute("DELETE FROM t")
    connection.interrupt()
    assert connection.in_transaction
    assert count(connection) == 0


def test_module_has_legacy_transaction_control():
    assert dqlite_dbapi.LEGACY_TRANSACTION_CONTROL == -1


# -- consistency


@pytest.mark.parametrize("autocommit", [False, True])
def test_linearizable_reads_return_rows_and_open_no_transaction(connect, table, autocommit):
    connection = connect(consistency="linearizable", autocommit=autocommit)
    assert connection.execute("SELECT id FROM t").fetchall() == [(1,), (2,), (3,)]
    assert not connection.in_transaction
    assert len(connection.execute(SERIES.format(20_000)).fetchall()) == 20_001
    connection.execute("DELETE FROM t WHERE id = 1")
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (2,)
    assert connection.in_transaction is not autocommit


def test_consistency_can_be_set_per_statement(connection, table):
    cursor = connection.execute("SELECT count(*) FROM t", consistency="linearizable")
    assert cursor.fetchone() == (3,)
    with pytest.raises(OperationalError):
        connection.execute("SELECT * FROM nothing", consistency="linearizable")
    assert not connection.in_transaction
    with pytest.raises(ProgrammingError):
        connection.execute("SELECT 1", consistency="wishful")


def test_iterdump_output_loads_into_sqlite3(connection, table):
    script = "\n".join(connection.iterdump())
    copy = sqlite3.connect(":memory:")
    copy.executescript(script)
    assert copy.execute("SELECT * FROM t").fetchall()[0] == (1, "one")
    copy.close()
