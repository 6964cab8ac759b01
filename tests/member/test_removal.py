"""`PRAGMA delete_database` has its effect or is refused, and what is removed leaves the member."""

from __future__ import annotations

import os
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ERROR, NOT_OPEN, NOT_ALLOWED, NO_DATABASE = 1, 12, 23, 1002
STEPS = ("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT")
REMOVE = "; ".join(STEPS)
MANY = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


def refusal(call, *arguments):
    with pytest.raises(Refused) as caught:
        call(*arguments)
    return caught.value


def listed(address):
    with RawClient(address) as client:
        return client.databases()


def is_freed(address, database):
    """Whether libdqlite itself no longer knows the name."""
    with RawClient(address) as client:
        try:
            client.read_copy(database, "SELECT 1")
        except Refused as error:
            return error.code == NO_DATABASE
    return False


def in_memory(member):
    """The number of databases that libdqlite has: it keeps a file descriptor for each."""
    count = 0
    for path in Path(f"/proc/{member.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            count += "dqlite-shm" in str(path.readlink())
    return count


def one_by_one(raw):
    for step in STEPS:
        raw.execute(step)


def as_queries(raw):
    for step in STEPS:
        raw.query(step)


def twice(raw):
    raw.execute("BEGIN IMMEDIATE; PRAGMA delete_database; PRAGMA main.DELETE_DATABASE; END")


def after_changes(raw):
    raw.execute(f"BEGIN; INSERT INTO t VALUES (2, 'y'); CREATE TABLE u (a); {STEPS[1]}; COMMIT")


def as_juju_does(raw):
    """Go's database/sql cannot begin an immediate transaction by itself."""
    for text in ("BEGIN", "ROLLBACK; BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"):
        raw.execute(text)


def prepared(raw):
    for statement in [raw.ask(Request.PREPARE, 0, step) for step in STEPS]:
        raw.ask(Request.EXEC, 0, statement.id, ())


def in_one_request(raw):
    assert raw.execute_many(0, REMOVE).done == len(STEPS)


@pytest.mark.parametrize(
    "way", [one_by_one, as_queries, twice, after_changes, as_juju_does, prepared, in_one_request]
)
def test_the_pragma_removes_the_database(victim, raw, connect, database, way):
    """Although the client that sent it stays connected."""
    way(raw)
    assert database not in listed(victim.address)
    wait_until(lambda: is_freed(victim.address, database))
    assert connect().query("SELECT * FROM sqlite_schema") == []


@pytest.mark.parametrize(
    "text",
    [
        "BEGIN IMMEDIATE; PRAGMA delete_database; ROLLBACK",
        "BEGIN IMMEDIATE; PRAGMA delete_database; ROLLBACK; BEGIN IMMEDIATE; COMMIT",
        "BEGIN IMMEDIATE; EXPLAIN PRAGMA delete_database; COMMIT",
    ],
)
def test_uncommitted_removal_leaves_the_database_intact(raw, connect, text):
    raw.execute(text)
    raw.execute("INSERT INTO t VALUES (2, 'y')")
    assert connect().query("SELECT count(*) FROM t") == [(2,)]


def test_disconnect_before_commit_cancels_the_removal(raw, connect):
    raw.execute("BEGIN IMMEDIATE; PRAGMA delete_database")
    raw.close()
    other = connect(patience=10_000)
    other.execute("INSERT INTO t VALUES (2, 'y')")
    assert other.query("SELECT count(*) FROM t") == [(2,)]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("PRAGMA delete_database", "between BEGIN IMMEDIATE and COMMIT"),
        ("BEGIN; PRAGMA delete_database", "between BEGIN IMMEDIATE and COMMIT"),
        ("BEGIN IMMEDIATE; PRAGMA delete_database = 1", "takes no value"),
        ("BEGIN IMMEDIATE; PRAGMA temp.delete_database", "takes no value or schema"),
        ("BEGIN IMMEDIATE; PRAGMA delete_database; CREATE TABLE u (a)", "only COMMIT or ROLLBACK"),
        ("BEGIN IMMEDIATE; SAVEPOINT s; PRAGMA delete_database; ROLLBACK TO s", "only COMMIT"),
    ],
)
def test_a_removal_that_would_be_ignored_is_refused(raw, connect, text, reason):
    error = refusal(raw.execute, text)
    assert error.code == ERROR
    assert reason in error.text
    assert connect().query("SELECT * FROM t") == [(1, "x")]
    raw.close()


def test_internal_members_database_cannot_be_removed(victim):
    with RawClient(victim.address, "dqlite-members", patience=10_000) as client:
        assert refusal(client.execute, REMOVE).code == NOT_ALLOWED


def test_open_connections_do_not_keep_a_removed_database(victim, raw, connect, database):
    """Nor do they write to it: an idle one, a transaction, a result that nobody reads, a writer."""
    idle, reading, slow, waiting = connect(), connect(), connect(), connect(patience=10_000)
    for _ in range(8):  # so that the member opens a connection to measure it
        idle.query("SELECT * FROM t")
    idle.read_copy(database, "SELECT * FROM t")
    reading.execute("BEGIN; SELECT * FROM t")
    slow.send(Request.QUERY_SQL, 0, f"{MANY} SELECT i, randomblob(900) FROM n, t", [10**7])
    slow.read()
    raw.execute("BEGIN IMMEDIATE")
    waiting.send(Request.EXEC_SQL, 0, "BEGIN IMMEDIATE; CREATE TABLE u (a); COMMIT", ())
    raw.execute("PRAGMA delete_database; COMMIT")
    assert refusal(waiting.read).code == NOT_OPEN
    for client in (raw, idle, reading):
        assert refusal(client.execute, "CREATE TABLE u (a)").code == NOT_OPEN
    wait_until(lambda: is_freed(victim.address, database))


@pytest.mark.parametrize("pages", [996, 997, 998, 3000])
def test_database_removed_near_the_checkpoint_threshold_is_freed(victim, connect, database, pages):
    """libdqlite makes one at 1000 pages, and does not free a database whose tombstone it has."""
    client, reader = connect(), connect()
    client.execute("CREATE TABLE t (a)")
    reader.execute("BEGIN; SELECT * FROM t")  # no checkpoint so far
    client.execute(f"{MANY} INSERT INTO t SELECT randomblob(4000) FROM n", pages)
    reader.execute("COMMIT")
    client.execute(REMOVE)
    wait_until(lambda: is_freed(victim.address, database))


def test_database_that_was_opened_but_never_written_is_not_kept(victim, database):
    with RawClient(victim.address, database) as client:
        client.query("SELECT * FROM sqlite_schema")
        client.execute("PRAGMA user_version = 0")  # as for a linearizable read of an earlier driver
        assert database not in listed(victim.address)
    wait_until(lambda: is_freed(victim.address, database))


@pytest.mark.parametrize(
    "text",
    [
        "PRAGMA user_version = 7",
        "PRAGMA application_id = 7",
        "CREATE VIEW v AS SELECT 1",
        "CREATE TABLE t (a); DROP TABLE t; VACUUM",
    ],
)
def test_a_database_of_one_page_is_kept(victim, database, text):
    for name, sql in ((database, text), (f"{database}_unused", "SELECT 1")):
        with RawClient(victim.address, name) as client:
            client.execute(sql)
    wait_until(lambda: is_freed(victim.address, f"{database}_unused"))
    assert database in listed(victim.address)
    assert not is_freed(victim.address, database)


def test_replicas_forget_the_schema_of_a_removed_database(cluster, database):
    """Both databases have had one change of their schema, by which SQLite tells them apart."""
    leader = cluster.wait_leader()
    for columns in ("a, b", "b, a"):
        with RawClient(leader, database) as client:
            client.execute(f"CREATE TABLE t ({columns}); INSERT INTO t (a, b) VALUES ('a', 'b')")
            ((entries,),) = client.query("SELECT dqlite_index()")
            for address in cluster.addresses:
                wait_until(lambda at=address, n=entries: has_applied(at, n))
                with RawClient(address) as reader:
                    assert reader.read_copy(database, "SELECT a FROM t") == [("a",)]
            client.execute(REMOVE)
        wait_until(lambda: is_freed(leader, database))


def has_applied(address, entries):
    with RawClient(address) as client:
        return client.read_copy("", "SELECT dqlite_index() >= ?", entries) == [(1,)]


def use_and_remove(address, seed):
    """Whatever the others do to the same few names, a row belongs to the table that it is in."""
    chance = random.Random(seed)
    for _ in range(80):
        name, table = f"tenant_{chance.randrange(3)}", f"t{chance.randrange(2)}"
        with RawClient(address, name, patience=10_000) as client, suppress(ConnectionLost):
            try:
                client.execute(f"CREATE TABLE IF NOT EXISTS {table} (a)")
                for _ in range(chance.randrange(8)):
                    client.execute(f"INSERT INTO {table} VALUES (?)", table)
                kind = chance.choice([Request.READ, Request.LONG_READ])
                found = client.read_copy(name, f"SELECT DISTINCT a FROM {table}", kind=kind)
                assert found in ([], [(table,)])
                client.execute(REMOVE if chance.randrange(2) else "SELECT 1")
            except Refused as error:
                if "malformed" in error.text or error.code & 0xFF in (10, 11):
                    raise


def test_concurrent_use_and_removal_of_databases_causes_no_crash_or_corruption():
    with LocalCluster(1) as cluster, ThreadPoolExecutor(4) as pool:
        (member,), (address,) = cluster.members, cluster.addresses
        list(pool.map(use_and_remove, [address] * 4, range(4)))
        for name in listed(address):
            with RawClient(address, name, patience=10_000) as client:
                assert client.query("PRAGMA integrity_check") == [("ok",)]
                client.execute(REMOVE if name.startswith("tenant") else "SELECT 1")
        wait_until(lambda: in_memory(member) <= 1)  # the members' own
        assert member.crash is None


def test_removing_a_big_database_returns_much_memory_to_the_system():
    def resident():
        return int(Path(f"/proc/{member.pid}/statm").read_text().split()[1]) * os.sysconf(
            "SC_PAGESIZE"
        )

    with LocalCluster(1, kept_log=1 << 20) as cluster:
        (member,), (address,) = cluster.members, cluster.addresses
        with RawClient(address, "large") as large, RawClient(address, "other") as other:
            for client in (large, other):
                client.execute("CREATE TABLE t (a)")
            for _ in range(30):
                large.execute(f"{MANY} INSERT INTO t SELECT zeroblob(4000) FROM n", 500)
                other.execute("INSERT INTO t VALUES (zeroblob(9000))")
            before = resident()
            large.execute(REMOVE)
            wait_until(lambda: resident() < before - (40 << 20))
