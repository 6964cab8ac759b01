"""Connections through the loss of members."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi import CommitUnknown, ConnectionLost, Error, NoLeader
from tests.support.leaders import transfer_at_once
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.windows]


@pytest.fixture
def connect(driver_connect, victims, database):
    opened = []

    def open_one(addresses=None, **options):
        connection = driver_connect(addresses or victims.addresses, database, **options)
        opened.append(connection)
        return connection

    yield open_one
    for connection in opened:
        connection.close()


@pytest.fixture
def proxied(driver_open, proxy):
    """Open connections that lose their sessions by `proxy.cut()`."""
    return partial(driver_open, [proxy.address])


def index_of(cluster, connection):
    return cluster.addresses.index(connection.server.address)


def test_an_idle_connection_finds_the_new_leader(victims, connect):
    connections = {"manual": connect(), "automatic": connect(autocommit=True)}
    for name, connection in connections.items():
        connection.execute(f"CREATE TABLE {name} (a)")
        connection.commit()
    old = index_of(victims, connection)
    victims.kill(old)
    for name, connection in connections.items():
        connection.execute(f"INSERT INTO {name} VALUES (1)")
        connection.commit()
        assert connection.execute(f"SELECT * FROM {name}").fetchall() == [(1,)]
        assert index_of(victims, connection) != old


def test_failover_works_with_only_the_old_leaders_address(victims, connect):
    leader = victims.wait_leader()
    connection = connect([leader], autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    victims.kill(victims.addresses.index(leader))
    connection.execute("INSERT INTO t VALUES (1)")
    assert connection.server.address != leader


def test_open_transaction_raises_connection_lost_until_rollback(victims, connect):
    connection = connect()
    connection.execute("CREATE TABLE t (a)")
    connection.commit()
    connection.execute("INSERT INTO t VALUES (1)")
    victims.kill(index_of(victims, connection))
    for _ in range(2):
        with pytest.raises(ConnectionLost) as caught:
            connection.execute("INSERT INTO t VALUES (2)")
        assert caught.value.is_retryable
    with pytest.raises(ConnectionLost):
        connection.commit()
    connection.rollback()
    assert connection.execute("SELECT * FROM t").fetchall() == []
    connection.execute("INSERT INTO t VALUES (3)")
    connection.commit()
    assert connection.execute("SELECT * FROM t").fetchall() == [(3,)]


def test_a_commit_to_a_dead_leader_is_known_to_be_lost(victims, connect):
    connection = connect()
    connection.execute("CREATE TABLE t (a)")
    connection.commit()
    connection.execute("INSERT INTO t VALUES (1)")
    victims.kill(index_of(victims, connection))
    with pytest.raises(ConnectionLost) as caught:
        connection.commit()
    assert (caught.value.is_ambiguous, caught.value.is_retryable) == (False, True)
    with pytest.raises(ConnectionLost, match="the last commit failed"):
        connection.commit()  # as in a loop that was written for "database is locked"
    assert connection.execute("SELECT * FROM t").fetchall() == []


def test_settings_survive_a_reconnect(proxy, proxied):
    """Also those that members ignore, which many programs send to each new connection."""
    other = proxied(autocommit=True)
    settings = {"temp_store": 2, "secure_delete": 0, "max_page_count": 500, "analysis_limit": 7}
    ignored = ("journal_mode = WAL", "synchronous = NORMAL", "fullfsync = ON", "optimize")
    for pragma in (*ignored, *(f"{name} = {value}" for name, value in settings.items())):
        other.execute(f"PRAGMA {pragma}")
    connection = proxied(foreign_keys=False)
    connection.execute("PRAGMA recursive_triggers = 1")
    connection.execute("BEGIN")
    connection.execute("PRAGMA foreign_keys = ON")  # ignored in a transaction
    connection.commit()
    proxy.cut()
    assert connection.execute("PRAGMA foreign_keys").fetchone() == (0,)
    assert connection.execute("PRAGMA recursive_triggers").fetchone() == (1,)
    assert other.execute("SELECT 1").fetchall() == [(1,)]
    assert {name: other.execute(f"PRAGMA {name}").fetchone()[0] for name in settings} == settings


@pytest.mark.parametrize("options", [{}, {"create": False}])
def test_deferred_foreign_keys_survive_a_reconnect_for_one_transaction(proxy, proxied, options):
    proxied().executescript("CREATE TABLE p (a PRIMARY KEY); CREATE TABLE c (a REFERENCES p)")
    connection = proxied(foreign_keys=True, **options)
    connection.execute("PRAGMA defer_foreign_keys = ON")
    proxy.cut()
    connection.execute("INSERT INTO c VALUES (1)")
    connection.execute("INSERT INTO p VALUES (1)")
    connection.commit()
    proxy.cut()
    with pytest.raises(dqlite_dbapi.IntegrityError):
        connection.execute("INSERT INTO c VALUES (2)")


def test_a_transfer_of_leadership_goes_unnoticed(victims, connect):
    connection = connect(autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    with dqlite_dbapi.Client(victims.addresses) as client:
        for number in range(3):
            client.transfer()
            connection.execute("INSERT INTO t VALUES (?)", (number,))
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (3,)


def test_only_an_empty_transaction_survives_a_leader_change(victims, connect):
    begun, reader, writer = connect(autocommit=True), connect(autocommit=True), connect()
    begun.execute("CREATE TABLE t (a)")
    writer.execute("INSERT INTO t VALUES (0)")  # with the driver's own BEGIN
    for connection, sql in ((begun, "SAVEPOINT a"), (reader, "SELECT * FROM t")):
        connection.execute("BEGIN")
        connection.execute(sql)
    transfer_at_once(victims.addresses, 0)
    for connection in (reader, writer):
        with pytest.raises(ConnectionLost):
            connection.execute("INSERT INTO t VALUES (0)")
    begun.execute("INSERT INTO t VALUES (1)")
    begun.execute("ROLLBACK TO a")
    begun.execute("INSERT INTO t VALUES (2)")
    begun.execute("COMMIT")
    assert begun.execute("SELECT a FROM t").fetchall() == [(2,)]


def test_writes_wait_for_a_transfer_to_a_frozen_member(victims, connect):
    """The leader refuses them until it gives the transfer up, but still says that it leads."""
    connection = connect(autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    frozen = (index_of(victims, connection) + 1) % 3
    victims.pause(frozen)
    with dqlite_dbapi.Client(victims.addresses, timeout=5) as client:
        transfer = threading.Thread(target=_tried, args=(client, victims.members[frozen].id))
        transfer.start()
        while transfer.is_alive():
            connection.execute("INSERT INTO t VALUES (1)")
        transfer.join()
    victims.resume(frozen)


def _tried(client, member):
    with suppress(Error):
        client.transfer(member)


@pytest.mark.parametrize("leader", [True, False])
def test_connect_does_not_wait_for_a_frozen_member(victims, connect, leader):
    current = victims.leader_index()
    victims.pause(current if leader else (current + 1) % 3)
    try:
        start = time.monotonic()
        connect(connect_timeout=60).execute("SELECT 1")
        assert time.monotonic() - start < 20  # it has not waited for a time limit
    finally:
        victims.resume(current if leader else (current + 1) % 3)


@pytest.mark.parametrize(
    ("driver_connect", "codec"),
    [("sync", "c"), ("sync", "python"), ("aio", "c")],
    indirect=["driver_connect"],
)
def test_a_connection_to_a_leader_that_freezes_goes_on_with_the_next(
    victims, connect, monkeypatch, codec
):
    if codec == "python":  # the driver then waits as it does with TLS
        monkeypatch.setattr("dqlite_dbapi.network.sync_io.ask", None)
        monkeypatch.setattr("dqlite_dbapi.network.sync_io.exchange", None)
    connection, writer = connect(timeout=100), connect(timeout=100)
    writer.execute("CREATE TABLE t (a)")
    frozen = index_of(victims, connection)
    victims.pause(frozen)
    try:
        start = time.monotonic()
        assert connection.execute("SELECT 1").fetchone() == (1,)
        with pytest.raises(ConnectionLost, match="is the leader now"):
            writer.execute("INSERT INTO t VALUES (?)", ("more than fits into buffers" * 10**6,))
        assert time.monotonic() - start < 50  # and not after the timeout
    finally:
        victims.resume(frozen)


def test_without_a_quorum_nothing_hangs(victims, connect):
    reader, writer = (connect(autocommit=True) for _ in range(2))
    writer.execute("CREATE TABLE t (a)")
    reader.timeout = writer.timeout = 1
    victims.kill(index_of(victims, writer))
    other = next(n for n, member in enumerate(victims.members) if member.is_running)
    victims.kill(other)
    start = time.monotonic()
    with ThreadPoolExecutor() as threads:
        calls = [
            threads.submit(reader.execute, "SELECT * FROM t"),
            threads.submit(writer.execute, "INSERT INTO t VALUES (1)"),
        ]
    assert time.monotonic() - start < 20  # the default time limit is 30 s
    for call in calls:
        with pytest.raises(Error) as caught:
            call.result()
        assert caught.value.is_disconnect
    with pytest.raises(NoLeader):
        connect(connect_timeout=0.5)
    victims.restart(other)
    assert connect(connect_timeout=60).execute("SELECT count(*) FROM t").fetchone()[0] in (0, 1)


def test_no_acknowledged_row_is_lost_or_doubled(victims, connect):
    """A writer with unique rows, and the leader killed twice under it."""
    connection = connect(autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    acknowledged, unknown, stop = [], [], threading.Event()

    def write():
        number = 0
        while not stop.is_set():
            number += 1
            try:
                connection.execute("INSERT INTO t VALUES (?)", (number,))
            except CommitUnknown:
                unknown.append(number)
            else:
                acknowledged.append(number)

    writer = threading.Thread(target=write)
    writer.start()
    for _ in range(2):
        wait_for_rows(acknowledged, 50)
        leader = victims.leader_index()
        victims.kill(leader)
        wait_for_rows(acknowledged, 50)
        victims.restart(leader)
    stop.set()
    writer.join()
    rows = [row[0] for row in connection.execute("SELECT a FROM t")]
    assert len(rows) == len(set(rows))
    assert set(acknowledged) <= set(rows) <= set(acknowledged) | set(unknown)


def wait_for_rows(acknowledged, more):
    goal = len(acknowledged) + more
    wait_until(lambda: len(acknowledged) >= goal)


def test_leader_search_in_a_daemon_thread_does_not_delay_exit():
    code = """
import threading, time
import dqlite_dbapi
options = {"connect_timeout": 60, "timeout": 60}
threading.Thread(
    target=dqlite_dbapi.connect, args=(["127.0.0.1:1", "127.0.0.1:2"],), kwargs=options, daemon=True
).start()
time.sleep(0.5)
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=20)


def test_loss_of_temporary_tables_or_attachments_raises_once(proxy, proxied):
    """Else a statement for a temporary table runs on the real one."""
    proxied().executescript("CREATE TABLE price (amount); INSERT INTO price VALUES (100)")
    makes = (
        "CREATE TEMP TABLE price AS SELECT 100 AS amount",
        "CREATE TABLE temp.price (amount)",
        "ATTACH '' AS scratch",
    )
    connections = {make: proxied(autocommit=True) for make in makes}
    for make, connection in connections.items():
        connection.execute(make)
    proxy.cut()
    for make, connection in connections.items():
        with pytest.raises(ConnectionLost) as caught:
            connection.execute("UPDATE price SET amount = amount * 2")
        assert caught.value.is_disconnect, make
        assert connection.execute("SELECT amount FROM price").fetchall() == [(100,)], make


@pytest.mark.parametrize(
    ("script", "is_left"),
    [
        ("CREATE TEMP TABLE s (a); DROP TABLE s", False),
        ("BEGIN; CREATE TEMP TABLE s (a); DROP TABLE s; COMMIT", False),
        ("BEGIN; CREATE TEMP TABLE s (a)", False),
        ("ATTACH '' AS s; PRAGMA s.cache_size = 5; DETACH s", False),
        ("ATTACH '' AS s; PRAGMA s.cache_size = 5", True),
        ("CREATE TEMP TABLE s (a); BEGIN; DROP TABLE s", True),
        ("CREATE TEMP TABLE s (a); CREATE TEMP VIEW v AS SELECT 1; DROP TABLE s", True),
    ],
)
def test_reconnect_raises_only_if_temporary_objects_still_existed(proxy, proxied, script, is_left):
    connection = proxied(autocommit=True)
    for sql in script.split(";"):
        connection.execute(sql)
    connection.rollback()
    proxy.cut()
    with pytest.raises(ConnectionLost, match="temporary") if is_left else nullcontext():
        connection.execute("SELECT 1")
    assert connection.execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO main.changes (a) VALUES (2)",
        "INSERT INTO changes (a) VALUES ('changes()')",
        "CREATE VIEW v AS SELECT last_insert_rowid(); INSERT INTO changes VALUES (2)",
        "DELETE FROM changes WHERE a = 9; INSERT INTO changes VALUES (changes())",
        "DELETE FROM changes WHERE a = 9; SELECT changes(); INSERT INTO changes VALUES (2)",
    ],
)
def test_statements_that_need_no_earlier_rowid_run_after_a_reconnect(proxy, proxied, script):
    connection = proxied(autocommit=True)
    connection.executescript("CREATE TABLE changes (a); INSERT INTO changes (a) VALUES (1)")
    proxy.cut()
    connection.executescript(script)
    assert connection.execute("SELECT last_insert_rowid()").fetchall() == [(2,)]


@pytest.mark.parametrize("types", [0, dqlite_dbapi.PARSE_DECLTYPES])
def test_last_rowid_stays_unknown_after_a_reconnect_and_an_updating_upsert(proxy, proxied, types):
    connection = proxied(autocommit=True, detect_types=types)
    upsert = "INSERT INTO t VALUES (7, 0) ON CONFLICT DO UPDATE SET a = a + 1"
    connection.executescript(f"CREATE TABLE t (id INTEGER PRIMARY KEY, a); {upsert}")
    proxy.cut()
    connection.execute(upsert)
    with pytest.raises(ConnectionLost, match="rowid"):
        connection.execute("INSERT INTO t (a) VALUES (last_insert_rowid())")


def test_last_insert_rowid_and_changes_raise_after_a_reconnect(proxy, proxied):
    statements = {
        "t": "SELECT last_insert_rowid()",
        "u": "SELECT changes() AS n",
        "v": "INSERT INTO v (a) VALUES (last_insert_rowid())",
    }
    connections = {table: proxied(autocommit=True) for table in statements}
    for table, connection in connections.items():
        connection.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, a, temp)")
        connection.execute(f"INSERT INTO {table} VALUES (42, 1, 2)")
    proxy.cut()
    for table, connection in connections.items():
        assert connection.execute(f"SELECT id FROM {table}").fetchall() == [(42,)]
        for _ in range(2):
            with pytest.raises(ConnectionLost):
                connection.execute(statements[table])
        connection.execute(f"INSERT INTO {table} (a) VALUES (2)")
        assert connection.execute("SELECT last_insert_rowid(), changes()").fetchall() == [(43, 1)]
