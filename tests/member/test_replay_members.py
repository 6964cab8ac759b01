"""Parked transactions beside the options of a member, and the changes of a cluster."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_node import LocalCluster
from tests.support.leaders import transfer_at_once
from tests.support.parking import ADD, BEGIN, COUNT, Writers
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
TICK = """
static void tick(sqlite3_context *context, int count, sqlite3_value **values)
{
    static int ticks;
    sqlite3_result_int(context, count == 0 ? ++ticks : sqlite3_value_int(values[0]));
}
"""
ADD_TICK = """
    sqlite3_create_function(db, "same", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, tick, 0, 0);
    return sqlite3_create_function(db, "tick", 0, SQLITE_UTF8, 0, tick, 0, 0);
"""
FILL = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)"
    " INSERT INTO big SELECT i, 0, randomblob(1000) FROM n"
)


def test_functions_that_are_not_safe_to_repeat_keep_the_lock(build_extension, database):
    options = {"extensions": [build_extension(ADD_TICK, TICK)], "functions": ["root/1=math:sqrt"]}
    with LocalCluster(1, **options) as cluster, Writers(cluster.addresses[0], database) as db:
        db.plain.execute(
            "CREATE TABLE ticked (a, b DEFAULT (tick())); CREATE VIEW seen AS SELECT tick();"
            "CREATE TABLE rooted (a, b DEFAULT (root(4)))"
        )
        a = db.open()
        for sql in (
            "SELECT root(4)",
            "SELECT * FROM seen",
            "INSERT INTO ticked (a) VALUES (1)",
            "INSERT INTO rooted (a) VALUES (1)",
        ):
            a.execute(f"{BEGIN}; {COUNT}; SELECT same(1)")
            db.park()
            a.execute(sql)
            db.assert_locked()
            a.execute("COMMIT")
        assert a.query("SELECT n, tick() FROM counter") == [(4, 3)]


def test_the_event_loop_waits_for_no_evicted_page(database):
    def loop_waits():
        return json.loads(db.ask_member("SELECT dqlite_cache()"))["loop_waits"]

    with (
        LocalCluster(1, cache_size=MIB, kept_log=MIB) as cluster,
        Writers(cluster.addresses[0], database) as db,
    ):
        db.plain.execute(f"CREATE TABLE big (id INTEGER PRIMARY KEY, n, v); {FILL}")
        a, before = db.open(), loop_waits()
        for first in range(1, 13):
            a.execute(BEGIN)
            for key in range(first, 3000, 500):
                a.execute("UPDATE big SET n = n + 1 WHERE id = ?", key)
            for _ in range(2):  # evicts the pages that the rollback, and then the replay, needs
                db.open().query("SELECT max(v) < x'00' FROM big")
                db.park()
            a.execute("COMMIT")
        assert a.query("SELECT sum(n), max(n) FROM big") == [(72, 1)]
        assert a.query("PRAGMA integrity_check") == [("ok",)]
        assert loop_waits() == before


def test_a_replay_can_be_forced_before_each_statement(monkeypatch, database):
    monkeypatch.setenv("DQLITE_ALWAYS_REPLAY", "1")
    with LocalCluster(1) as cluster, Writers(cluster.addresses[0], database) as db:
        a = db.begin()
        keys = [a.execute(ADD, value).last_insert_id for value in range(20)]
        a.execute("COMMIT")
        assert a.query("SELECT id FROM t ORDER BY v") == [(key,) for key in keys]
        counters = db.counters()
        assert counters["replays"] == 20
        assert counters["replayed_statements"] >= sum(range(21))


def test_transaction_keeps_the_write_lock_once_replay_memory_is_exhausted(single, database):
    with Writers(single.addresses[0], database) as db:
        wait_until(lambda: db.counters()["record_bytes"] == 0)
        for _ in range(256):
            db.begin().execute("SELECT randomblob(200000)")
        assert 0 < db.counters()["record_bytes"] <= 64 * MIB
        db.begin().execute("SELECT randomblob(200000); " + COUNT)
        db.assert_locked()


def test_idle_transaction_timeout_applies_to_parked_transactions(database):
    with (
        LocalCluster(1, idle_transaction_timeout=0.5) as cluster,
        Writers(cluster.addresses[0], database) as db,
    ):
        a = db.open()
        with suppress(ConnectionLost):  # the machine is slow
            a.execute(f"{BEGIN}; {COUNT}")
        db.park()
        with pytest.raises(ConnectionLost):
            a.read()
        assert db.plain.query("SELECT n FROM counter") == [(0,)]


def test_removing_a_database_aborts_its_parked_transactions(single, database):
    with Writers(single.addresses[0], database) as db:
        a = db.begin()
        a.execute(ADD, 1)
        db.plain.execute("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
        with pytest.raises((Refused, ConnectionLost, ConnectionError)):
            a.execute("COMMIT")
        wait_until(lambda: db.counters()["parked"] == 0)
        assert db.open().query("SELECT name FROM sqlite_schema") == []


def test_parked_and_waiting_transactions_end_with_the_leadership(cluster, database):
    first = cluster.leader_index()
    other = (first + 1) % 3
    with Writers(cluster.addresses[first], database) as db:
        a = db.begin()
        a.execute(ADD, 1)
        waiters = [db.begin() for _ in range(3)]
        for waiter in waiters:
            db.send_to_wait(waiter, ADD, 1)
        transfer_at_once(cluster.addresses, cluster.members[other].id)
        for waiter in waiters:
            waiter.receive()
        with pytest.raises(Refused):
            a.execute("COMMIT")
        wait_until(lambda: db.counters()["parked"] == db.counters()["waiting"] == 0)
    with RawClient(cluster.addresses[cluster.leader_index()], database) as reader:
        assert reader.query("SELECT * FROM t") == []
