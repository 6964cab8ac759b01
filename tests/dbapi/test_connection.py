"""Transactions and life of a connection, on a real member."""

from __future__ import annotations

import copy
import math
import pickle
import re
import subprocess
import sys
import threading
import time
import weakref
from contextlib import closing
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi import (
    Busy,
    BusySnapshot,
    IntegrityError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)
from dqlite_node.local_cluster import reserve_port

pytestmark = [pytest.mark.versions, pytest.mark.windows]

#: A program on a system without sockets of the machine itself, `poll` and `fork`.
ELSEWHERE = """
import os, select, socket, sys
for name in ("AF_UNIX", "MSG_DONTWAIT", "TCP_QUICKACK", "TCP_USER_TIMEOUT"):
    delattr(socket, name)
del select.poll, select.epoll, os.fork, os.register_at_fork
import dqlite_dbapi
with dqlite_dbapi.connect(*sys.argv[1:]) as connection:
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", [(40,), (2,)])
    connection.commit()
    print(connection.execute("SELECT sum(a) FROM t").fetchall())
"""


def ids(connection):
    return [row[0] for row in connection.execute("SELECT id FROM t ORDER BY id")]


def test_work_is_seen_by_others_after_commit(connect, connection, table):
    other = connect()
    connection.execute("INSERT INTO t VALUES (4, 'four')")
    assert connection.in_transaction
    assert ids(other) == [1, 2, 3]
    connection.commit()
    assert not connection.in_transaction
    assert ids(other) == [1, 2, 3, 4]


def test_connecting_does_not_wait_for_a_writer(connect, connection, table):
    connection.execute("INSERT INTO t VALUES (4, 'four')")
    other = connect(busy_timeout=1000)
    assert ids(other) == [1, 2, 3]


def test_rollback_discards_changes(connection, table):
    connection.execute("DELETE FROM t")
    connection.rollback()
    assert ids(connection) == [1, 2, 3]


def test_reading_opens_no_transaction(connect, connection, table):
    other = connect()
    assert ids(connection) == [1, 2, 3]
    assert not connection.in_transaction
    other.execute("INSERT INTO t VALUES (4, 'four')")
    other.commit()
    connection.execute("INSERT INTO t VALUES (5, 'five')")
    connection.commit()
    assert ids(other) == [1, 2, 3, 4, 5]


def test_schema_changes_are_part_of_the_transaction(connection, table):
    connection.execute("CREATE TABLE u (a)")
    connection.execute("DROP TABLE t")
    connection.rollback()
    names = connection.execute("SELECT name FROM sqlite_schema").fetchall()
    assert names == [("t",)]


def test_commit_and_rollback_without_a_transaction_do_nothing(connection):
    for end in (connection.commit, connection.rollback) * 2:
        assert end() is None
    assert not connection.in_transaction


def test_explicit_begin_and_rollback_control_the_transaction(connection, table):
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("DELETE FROM t")
    connection.execute("ROLLBACK")
    assert not connection.in_transaction
    assert ids(connection) == [1, 2, 3]


@pytest.mark.parametrize("mode", ["deferred", "immediate", "exclusive"])
def test_each_begin_mode_opens_a_transaction(connect, mode):
    connection = connect(begin=mode)
    connection.execute("CREATE TABLE u (a)")
    assert connection.in_transaction
    connection.commit()


def test_an_immediate_transaction_begins_with_its_first_read(connect, connection, table):
    reader = connect(begin="immediate")
    assert ids(reader) == [1, 2, 3]
    assert reader.in_transaction
    with pytest.raises(Busy):
        connect(busy_timeout=0).execute("DELETE FROM t")


def test_repr_shows_address_database_and_closed_state(single, database):
    connection = dqlite_dbapi.connect(single.addresses, database)
    shown = repr(connection)
    assert single.addresses[0] in shown
    assert database in shown
    connection.close()
    assert repr(connection) != shown


@pytest.mark.slow
def test_connect_to_a_closed_port_fails_before_the_timeout(driver_connect):
    with reserve_port() as port:
        begun = time.monotonic()
        with pytest.raises(OperationalError):
            driver_connect(f"127.0.0.1:{port.getsockname()[1]}", "app", connect_timeout=60)
        assert time.monotonic() - begun < 30  # it has not waited for the time limit


@pytest.mark.slow
@pytest.mark.linux
def test_driver_works_without_linux_only_features(single, database):
    """Such as Windows; asyncio there: test_loops.py."""
    done = subprocess.run(
        [sys.executable, "-c", ELSEWHERE, single.addresses[0], database],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "[(42,)]\n", done.stderr


def test_autocommit_makes_a_write_visible_at_once(connect, connection, table):
    automatic = connect(autocommit=True)
    automatic.execute("INSERT INTO t VALUES (4, 'four')")
    assert not automatic.in_transaction
    assert ids(connection) == [1, 2, 3, 4]


def test_switching_autocommit_on_commits(connect, connection, table):
    connection.execute("INSERT INTO t VALUES (4, 'four')")
    connection.autocommit = True
    assert connection.autocommit
    assert not connection.in_transaction
    assert ids(connect()) == [1, 2, 3, 4]


def test_context_manager_commits_or_rolls_back(connect, connection, table):
    with connection:
        connection.execute("INSERT INTO t VALUES (4, 'four')")
    with pytest.raises(OperationalError), connection:
        connection.execute("INSERT INTO t SELECT 5, 'five' FROM t UNION SELECT 6, no FROM nothing")
    connection.execute("INSERT INTO t VALUES (5, 'five')")
    with pytest.raises(ZeroDivisionError), connection:
        raise ZeroDivisionError
    assert not connection.in_transaction
    assert ids(connect()) == [1, 2, 3, 4]


@pytest.mark.parametrize("autocommit", [False, True])
def test_releasing_the_outer_savepoint_commits_only_in_autocommit(connect, table, autocommit):
    connection = connect(autocommit=autocommit)
    connection.execute("SAVEPOINT a")
    connection.execute("DELETE FROM t WHERE id = 1")
    connection.execute("SAVEPOINT b")
    connection.execute("DELETE FROM t WHERE id = 2")
    connection.execute("ROLLBACK TO b")
    connection.execute("RELEASE a")
    assert connection.in_transaction is not autocommit
    connection.rollback()
    assert ids(connection) == ([2, 3] if autocommit else [1, 2, 3])


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT OR ROLLBACK INTO t VALUES (1, 'again')",
        "INSERT INTO strict_t VALUES (NULL)",
        "INSERT INTO guarded VALUES (1)",
    ],
)
def test_rollback_by_a_conflict_clause_or_trigger_is_noticed(connection, table, sql):
    connection.execute("CREATE TABLE strict_t (a NOT NULL ON CONFLICT ROLLBACK)")
    connection.execute("CREATE TABLE guarded (a)")
    connection.execute(
        "CREATE TRIGGER g BEFORE INSERT ON guarded BEGIN SELECT raise(ROLLBACK, 'no'); END"
    )
    connection.commit()
    connection.execute("DELETE FROM t WHERE id = 3")
    with pytest.raises(IntegrityError):
        connection.execute(sql)
    assert not connection.in_transaction
    assert ids(connection) == [1, 2, 3]


def test_a_deferred_constraint_leaves_the_transaction_open(connection):
    connection.execute("CREATE TABLE p (id INTEGER PRIMARY KEY)")
    connection.execute("CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)")
    connection.commit()
    connection.execute("INSERT INTO c VALUES (1)")
    with pytest.raises(IntegrityError):
        connection.commit()
    assert connection.in_transaction
    connection.execute("INSERT INTO p VALUES (1)")
    connection.commit()


@pytest.mark.slow
def test_a_second_writer_waits_for_the_busy_timeout(connect, connection, table):
    waiting = connect(busy_timeout=0.3)
    connection.execute("DELETE FROM t WHERE id = 1")
    start = time.monotonic()
    with pytest.raises(Busy) as caught:
        waiting.execute("DELETE FROM t WHERE id = 2")
    assert time.monotonic() - start >= 0.3
    assert caught.value.is_retryable
    connection.commit()
    waiting.execute("DELETE FROM t WHERE id = 2")
    waiting.commit()
    assert ids(connection) == [3]


@pytest.mark.slow
def test_the_wait_for_another_writer_can_be_shortened_later(connect, connection, table):
    """The member waits as well. It must answer in time, or the outcome of a write is unknown."""
    waiting = connect(autocommit=True, busy_timeout=60, timeout=90)
    connection.execute("DELETE FROM t WHERE id = 1")
    begun = time.monotonic()
    waiting.timeout = 4
    with pytest.raises(Busy):
        waiting.execute("DELETE FROM t")
    waiting.timeout = 90
    waiting.execute("PRAGMA busy_timeout = 100")
    with pytest.raises(Busy):
        waiting.execute("DELETE FROM t")
    assert time.monotonic() - begun < 30  # neither has waited for the first busy_timeout


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["timeout", "transaction_timeout"])
def test_timeouts_cut_the_wait_for_the_write_lock_short(connect, connection, table, limit):
    other = connect(**{"busy_timeout": 60, "timeout": 90, limit: 1})
    other.execute("SELECT 1")
    connection.execute("DELETE FROM t")
    begun = time.monotonic()
    with pytest.raises(OperationalError):
        other.execute("DELETE FROM t")
    assert time.monotonic() - begun < 30  # it has not waited for busy_timeout


@pytest.mark.slow
def test_expired_transaction_deadline_does_not_affect_a_later_script(connect, connection, table):
    other = connect(autocommit=True, transaction_timeout=60)
    other.execute("SELECT 1")
    connection.execute("DELETE FROM t")
    other.executor.transaction.deadline -= 60  # as if that time had passed
    commit = threading.Timer(0.3, connection.commit)
    commit.start()
    other.executescript("INSERT INTO t VALUES (4, 'four')")
    commit.join()
    assert ids(other) == [4]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # of the socket
def test_unreferenced_connection_is_freed_at_once(single, database):
    connection = dqlite_dbapi.connect(single.addresses, database)
    connection.cursor()
    freed = weakref.ref(connection)
    del connection
    assert freed() is None


def test_a_stale_snapshot_cannot_write(connect, connection, table):
    connection.execute("BEGIN")
    ids(connection)
    other = connect(autocommit=True)
    other.execute("DELETE FROM t WHERE id = 1")
    with pytest.raises(BusySnapshot):
        connection.execute("DELETE FROM t WHERE id = 2")
    connection.rollback()
    connection.execute("DELETE FROM t WHERE id = 2")
    connection.commit()
    assert ids(other) == [3]


@pytest.mark.parametrize("autocommit", [False, True])
def test_insert_returning_gives_its_rows_and_stores_them(connect, table, autocommit):
    connection = connect(autocommit=autocommit)
    sql = "INSERT INTO t (value) VALUES ('x'), ('y') RETURNING id, value"
    cursor = connection.execute(sql)
    assert (cursor.fetchall(), cursor.rowcount) == ([(4, "x"), (5, "y")], 2)
    assert connection.in_transaction is not autocommit
    connection.commit()
    connection.execute("DELETE FROM t WHERE id = 4")
    connection.commit()
    assert ids(connect()) == [1, 2, 3, 5]


@pytest.mark.parametrize("autocommit", [False, True])
def test_failed_insert_returning_stores_nothing(connect, table, autocommit):
    connection = connect(autocommit=autocommit)
    with pytest.raises((IntegrityError, NotSupportedError)):
        connection.execute("INSERT INTO t VALUES (9, 'x'), (1, 'y') RETURNING id")
    connection.rollback()
    assert ids(connection) == [1, 2, 3]


@pytest.mark.parametrize(("option", "expected"), [(None, 1), (True, 1), (False, 0)])
def test_foreign_keys_are_on_unless_disabled(connect, option, expected):
    connection = connect(foreign_keys=option)
    assert connection.execute("PRAGMA foreign_keys").fetchone() == (expected,)


def test_busy_timeout_pragma_reads_and_sets_the_option(connect):
    connection = connect(busy_timeout=1.5)
    assert connection.execute("PRAGMA busy_timeout").fetchone() == (1500,)
    assert connection.execute("PRAGMA busy_timeout = 250").fetchone() == (250,)
    assert connection.execute("PRAGMA busy_timeout").fetchone() == (250,)


def test_attach_of_a_file_is_refused_and_the_connection_stays_usable(connection, table):
    with pytest.raises(NotSupportedError):
        connection.execute("ATTACH 'x' AS y")
    connection.execute("DELETE FROM t WHERE id = 1")
    connection.commit()
    assert ids(connection) == [2, 3]


def test_create_function_accepts_only_functions_that_members_have(connection):
    connection.create_function("regexp", 2, None)
    connection.create_function("MAX", -1, max, deterministic=True)
    connection.create_function("floor", 1, math.floor)  # as SQLAlchemy does
    connection.create_aggregate("total", 1, object)  # until a statement needs them
    connection.create_window_function("ntile", 1, object)
    assert connection.execute("SELECT 'abc' REGEXP '^a.c$'").fetchone() == (1,)
    with pytest.raises(NotSupportedError):  # SQLite's own knows ASCII letters only
        connection.create_function("lower", 1, str.lower)
    for name, parameters in (("no_such_function", 1), ("regexp", 3)):
        with pytest.raises(NotSupportedError):
            connection.create_function(name, parameters, print)
        with pytest.raises(NotSupportedError):
            connection.create_aggregate(name, parameters, object)


@pytest.mark.parametrize(
    "find",
    [
        lambda text, pattern: re.search(pattern, text),
        re.match,
        lambda pattern, text: re.search(pattern, text, re.IGNORECASE),
    ],
    ids=["text first", "beginning only", "any case"],
)
def test_regexp_function_is_accepted_only_if_it_behaves_like_re_search(connection, find):
    connection.create_function("REGEXP", 2, lambda pattern, text: bool(re.search(pattern, text)))
    with pytest.raises(NotSupportedError, match="--functions regexp/2="):
        connection.create_function("regexp", 2, find)


def test_temporary_table_holds_large_data(connection):
    connection.execute("CREATE TEMP TABLE big (data)")
    connection.executemany("INSERT INTO big VALUES (zeroblob(?))", [(1_000_000,)] * 25)
    assert connection.execute("SELECT count(*) FROM big").fetchone() == (25,)


def test_closed_connection_refuses_calls(connection):
    cursor = connection.execute("SELECT 1")
    connection.close()
    connection.close()
    calls = [connection.cursor, connection.commit, connection.rollback]
    calls += [cursor.fetchone, cursor.fetchmany, cursor.fetchall]
    calls.append(partial(connection.__exit__, None, None, None))
    for each in (connection, cursor):
        calls += [partial(each.execute, "SELECT 1"), partial(each.executescript, "SELECT 1")]
        calls.append(partial(each.executemany, "DELETE FROM t", [()]))
    for call in calls:
        with pytest.raises(ProgrammingError) as caught:
            call()
        assert caught.value.is_disconnect


def test_closing_rolls_back(connect, connection, table):
    other = connect()
    other.execute("DELETE FROM t")
    other.close()
    connection.execute("INSERT INTO t VALUES (4, 'four')")
    connection.commit()
    assert ids(connection) == [1, 2, 3, 4]


def test_operational_error_has_the_sqlite_code_and_name(connection):
    with pytest.raises(OperationalError) as caught:
        connection.execute("SELECT * FROM nothing")
    assert (caught.value.code, caught.value.name) == (1, "SQLITE_ERROR")


def test_prefix_of_a_database_name_opens_a_separate_database(connect, single, database):
    connection = connect()
    connection.execute("CREATE TABLE t (a)")
    with dqlite_dbapi.connect(single.addresses, database[:-1]) as shorter:
        assert shorter.execute("SELECT name FROM sqlite_schema").fetchall() == []
    shorter.close()


@pytest.mark.parametrize("duplicate", [copy.copy, pickle.dumps])
def test_connections_and_pools_cannot_be_copied_or_pickled(single, database, duplicate):
    """Both would use one socket. `multiprocessing` pickles the arguments of a process."""
    pool = dqlite_dbapi.ConnectionPool(single.addresses, database, open=False)
    with closing(dqlite_dbapi.connect(single.addresses, database)) as connection:
        for each in (connection, pool):
            with pytest.raises(TypeError, match="in each process"):
                duplicate(each)
