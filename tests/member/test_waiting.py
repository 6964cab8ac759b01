"""Statements that wait in the member for another writer."""

from __future__ import annotations

import time

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.raw import Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

BUSY, ENDED = 5, 265
INSERT = (Request.EXEC_SQL, 0, "INSERT INTO t(a) VALUES ('y')", ())
RETURNING = (Request.QUERY_SQL, 0, "INSERT INTO t(a) VALUES ('y') RETURNING a;\n", ())
writes = pytest.mark.parametrize("write", [INSERT, RETURNING], ids=["result", "rows"])


@writes
def test_write_waits_for_the_lock_as_long_as_its_clients_busy_timeout(raw, connect, write):
    patient, hasty, silent = connect(patience=60_000), connect(patience=50), connect()
    raw.execute("BEGIN IMMEDIATE")
    patient.send(*write)
    for client in (hasty, silent):
        with pytest.raises(Refused) as caught:
            client.ask(*write)
        assert caught.value.args == (BUSY, "database is locked")
    raw.execute("COMMIT")
    patient.read()
    assert raw.query("SELECT a FROM t") == [("x",), ("y",)]


@writes
def test_wait_for_the_write_lock_can_be_cancelled(raw, connect, database, write):
    client = connect(patience=60_000)
    ((number,),) = client.query("SELECT dqlite_session()")
    raw.execute("BEGIN IMMEDIATE")
    client.send(*write)
    waiting = "SELECT dqlite_writers(?) ->> '$[0].waiting'"
    wait_until(lambda: raw.read_copy("", waiting, database) == [(1,)])
    raw.read_copy("", "SELECT dqlite_cancel(?)", number)
    with pytest.raises(Refused) as caught:
        client.read()
    assert caught.value.code == ENDED
    raw.execute("COMMIT")
    assert raw.query("SELECT a FROM t") == [("x",)]
    client.ask(*INSERT)


@pytest.mark.parametrize(
    "sql",
    [
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE IF NOT EXISTS t (a)",
        "CREATE INDEX IF NOT EXISTS t_a ON t (a)",
        "DROP TABLE IF EXISTS u",
    ],
)
def test_no_op_statement_does_not_wait_for_the_write_lock(raw, connect, sql):
    """As in SQLite: programs begin with such statements, some with a time limit of 0."""
    raw.execute("CREATE INDEX t_a ON t (a)")
    raw.execute("BEGIN IMMEDIATE")
    connect().execute(sql)


@pytest.mark.parametrize("sql", ["CREATE TABLE IF NOT EXISTS t (a)", "CREATE TABLE u (a)"])
def test_a_transaction_can_write_after_a_wait(raw, connect, sql):
    """It has not read what was there before the other one ended."""
    client = connect(patience=60_000)
    client.execute("BEGIN")
    raw.execute("BEGIN IMMEDIATE")
    raw.execute("INSERT INTO t VALUES (2, 'y')")
    client.send(Request.EXEC_SQL, 0, sql, ())
    time.sleep(0.1)
    raw.execute("COMMIT")
    client.read()
    client.execute("INSERT INTO t VALUES (3, 'z')")
    client.execute("COMMIT")


def test_script_runs_its_no_op_statements_and_stops_at_a_blocked_write(raw, connect):
    raw.execute("BEGIN IMMEDIATE")
    client = connect()
    assert client.execute_many(0, "DROP TABLE IF EXISTS u; INSERT INTO t VALUES (2, 'y')").done == 1
    with pytest.raises(Refused, match="locked"):
        client.execute("INSERT INTO t VALUES (2, 'y')")


@pytest.mark.parametrize(
    ("made", "sql", "begin"),
    [
        ("TABLE u (a)", "CREATE TABLE IF NOT EXISTS u (a)", "BEGIN IMMEDIATE"),
        ("TRIGGER u AFTER INSERT ON t BEGIN SELECT 1; END", "DROP TRIGGER IF EXISTS u", "BEGIN"),
    ],
)
def test_ddl_on_an_object_just_created_by_another_client_is_busy_only_once(
    raw, connect, made, sql, begin
):
    """SQLite notices it when the statement runs, too late to wait. So the client repeats it."""
    client = connect()
    client.query("SELECT * FROM t")
    raw.execute(f"CREATE {made}")
    raw.execute(begin)
    with pytest.raises(Refused, match="locked"):
        client.execute(sql)
    client.execute(sql)


def test_trigger_can_be_dropped_and_recreated_with_the_same_statements(raw):
    """The first DROP finds nothing. What SQLite has compiled for it does not serve the second."""
    for _ in range(2):
        raw.execute("DROP TRIGGER IF EXISTS u")
        raw.execute("CREATE TRIGGER u AFTER INSERT ON t BEGIN SELECT 1; END")
