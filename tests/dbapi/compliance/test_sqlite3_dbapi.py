"""What CPython's tests of `sqlite3` (test_dbapi, test_regression) ask that dqlite can answer.

docs/topics/any-program.md says where the driver differs.
"""

from __future__ import annotations

import gc
import threading

import pytest

import dqlite_dbapi
from dqlite_dbapi import (
    OperationalError,
)

pytestmark = pytest.mark.versions

# -- connection


@pytest.mark.parametrize("name", ["in_transaction", "total_changes"])
def test_in_transaction_and_total_changes_are_read_only(connection, name):
    with pytest.raises(AttributeError):
        setattr(connection, name, 1)
    with pytest.raises(AttributeError):
        del connection.isolation_level


def test_connection_works_after_many_abandoned_cursors(connection):
    cursors = []
    for number in range(120):
        cursors.append(connection.execute(f"SELECT {number}"))
        if number % 3:
            assert cursors.pop().fetchone() == (number,)
    del cursors
    gc.collect()
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_invalid_isolation_level_is_refused_and_the_old_one_stays(connection):
    for level in ("BOGUS", " ", "DEFERRE", "IMMEDIATES", "IMMEDIATE\0EXCLUSIVE", "\xe9", 1, b""):
        with pytest.raises((ValueError, TypeError)):
            connection.isolation_level = level
        assert connection.isolation_level == ""


@pytest.mark.parametrize("level", ["", "DEFERRED", "IMMEDIATE", "EXCLUSIVE", None])
def test_isolation_level_can_be_set_and_read_back(connect, level):
    assert connect(isolation_level=level).isolation_level == level
    connection = connect()
    connection.isolation_level = level and level.capitalize()
    assert connection.isolation_level == level


def test_threads_may_share_a_connection_and_a_cursor(connection, people):
    problems = []

    def work():
        try:
            connection.execute("INSERT INTO people (name) VALUES ('thread')")
            cursor.fetchone()
            connection.commit()
        except Exception as error:
            problems.append(error)

    cursor = connection.execute("SELECT name FROM people")
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert problems == []


# -- fetching


def test_unfetched_rows_survive_commit_and_rollback(connection, cursor):
    connection.commit()
    for end in (connection.commit, connection.rollback):
        cursor.execute("SELECT 1 UNION SELECT 2 UNION SELECT 3")
        assert cursor.fetchone() == (1,)
        connection.execute("INSERT INTO people (name) VALUES ('x')")
        end()
        assert cursor.fetchall() == [(2,), (3,)]


def test_rows_inserted_during_iteration_are_not_returned(connection, cursor):
    connection.executemany("INSERT INTO people (name) VALUES (?)", [("a",), ("b",)])
    seen = []
    for (number,) in connection.execute("SELECT id FROM people"):
        seen.append(number)
        connection.execute("INSERT INTO people (name) VALUES ('copy')")
        connection.commit()
    assert seen == [1, 2, 3]


def test_rows_can_be_fetched_after_their_table_is_dropped(connection, cursor):
    connection.commit()
    cursor.execute("SELECT id FROM people")
    connection.execute("DROP TABLE people")
    connection.commit()
    assert cursor.fetchall() == [(1,)]


# -- scripts


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE test (x); asdf; CREATE TABLE test2 (x)",
        "CREATE TABLE test (x); SELECT foo FROM nothing; CREATE TABLE test2 (x)",
    ],
)
def test_a_script_stops_at_its_first_error(connection, cursor, script):
    with pytest.raises(OperationalError):
        cursor.executescript(script)
    tables = connection.execute("SELECT name FROM sqlite_schema WHERE name LIKE 'test%'")
    assert tables.fetchall() == [("test",)]


def test_a_script_commits_an_open_transaction(connection):
    connection.execute("BEGIN")
    assert connection.in_transaction
    connection.executescript("SELECT 1")
    assert not connection.in_transaction


# -- ON CONFLICT


@pytest.mark.parametrize("own_begin", [False, True], ids=["implicit", "BEGIN"])
@pytest.mark.parametrize(
    ("conflict", "fails", "left"),
    [
        ("ROLLBACK", True, []),
        ("ABORT", True, [("first", None), (None, "foo")]),
        ("FAIL", True, [("first", None), (None, "foo")]),
        ("IGNORE", False, [("first", None), (None, "foo")]),
        ("REPLACE", False, [("first", None), (None, "foo")]),
    ],
)
def test_conflict_clauses_behave_as_in_sqlite3(connect, own_begin, conflict, fails, left):
    connection = connect(isolation_level=None if own_begin else "")
    connection.execute("CREATE TABLE c (id INTEGER PRIMARY KEY, name TEXT, code TEXT UNIQUE)")
    connection.commit()
    if own_begin:
        connection.execute("BEGIN")
    connection.execute("INSERT INTO c (name) VALUES ('first')")
    sql = f"INSERT OR {conflict} INTO c (code) VALUES ('foo')"
    connection.execute(sql)
    if fails:
        with pytest.raises(dqlite_dbapi.IntegrityError):
            connection.execute(sql)
    else:
        connection.execute(sql)
    connection.commit()
    assert connection.execute("SELECT name, code FROM c").fetchall() == left
