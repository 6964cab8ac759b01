"""Reads that may be stale: on the copies of members near, as new as they were promised."""

from __future__ import annotations

import datetime
import math
import threading
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi import Client, Error, Interrupted, NoLeader, ProgrammingError
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: 2 million combinations of rows
LONG = "SELECT sum(x.a) FROM t AS x, t AS y, t AS z WHERE z.a < 50"


@pytest.fixture
def reader(driver_connect, cluster, database):
    """A connection to three members, whose database has a table `t` of 200 rows."""
    connection = driver_connect(cluster.addresses, database, consistency="stale", autocommit=True)
    connection.execute("CREATE TABLE t (a INTEGER, day DATE DEFAULT '2020-01-31')")
    connection.execute("BEGIN")  # a commit for each row takes long, and the leader may change
    connection.executemany("INSERT INTO t (a) VALUES (?)", [(n,) for n in range(200)])
    connection.commit()
    yield connection
    connection.close()


def test_stale_read_sees_the_rows_of_an_earlier_session_read(reader):
    for consistency in ("session", "stale"):
        cursor = reader.execute("SELECT count(*) FROM t", consistency=consistency)
        assert cursor.fetchone() == (200,)
    assert reader.execute("SELECT a FROM t WHERE a IN (?, ?)", (5, 7)).fetchall() == [(5,), (7,)]
    with pytest.raises(Error):
        reader.execute("SELECT * FROM missing")
    with pytest.raises(ProgrammingError):
        reader.execute("SELECT 1", consistency="wishful")


def test_replica_read_is_traced_and_logged(driver_connect, cluster, database, reader, caplog):
    traced = []
    connection = driver_connect(cluster.addresses, database, staleness=math.inf, slow_query=0)
    connection.set_trace_callback(traced.append)
    connection.execute("SELECT 7", consistency="stale").fetchall()
    connection.close()
    assert "SELECT 7" in traced
    assert " s: SELECT ?" in caplog.text


def test_a_session_sees_its_own_writes(reader):
    for number in range(200, 230):
        reader.execute("INSERT INTO t (a) VALUES (?)", (number,))
        found = reader.execute("SELECT max(a) FROM t", consistency="session").fetchone()
        assert found == (number,)
    reader.execute("BEGIN")
    reader.execute("DELETE FROM t")
    found = reader.execute("SELECT count(*) FROM t", consistency="session").fetchone()
    assert found == (0,)
    reader.rollback()


def wait_until_ages_are_known(cluster):
    """A new cluster needs a second before it promises the age of copies."""
    with Client(cluster.addresses) as client:
        wait_until(lambda: None not in [client.inspect(each).age for each in cluster.addresses])


def test_reads_see_the_connections_own_counters_and_temp_tables(cluster, reader):
    wait_until_ages_are_known(cluster)
    reader.execute("INSERT INTO t (a) VALUES (1000)")
    found = reader.execute("SELECT changes(), last_insert_rowid(), total_changes() > 200")
    assert found.fetchone() == (1, 201, 1)
    reader.execute("CREATE TEMP TABLE t (a)")
    for _ in range(10):
        for consistency in ("session", "stale"):
            found = reader.execute("SELECT count(*) FROM t", consistency=consistency)
            assert found.fetchone() == (0,)


def test_long_queries_and_large_results_are_correct(reader):
    found = reader.execute(LONG, consistency="session").fetchone()
    assert found == reader.execute(LONG).fetchone() == (sum(range(200)) * 200 * 50,)
    text = reader.execute("SELECT printf('%2000000d', max(a)) FROM t").fetchone()[0]
    assert len(text) == 2_000_000
    reader.execute("DELETE FROM t WHERE a > 0")
    assert reader.execute(LONG, consistency="session").fetchone() == (0,)


def test_a_long_read_runs_at_a_follower(cluster, reader):
    """It takes a thread there, has no more limits than at the leader, and can be cancelled."""
    count = (
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
        " SELECT count(concat(i, a)) FROM n, t WHERE a = 0"
    )
    wait_until_ages_are_known(cluster)
    reader.staleness = 3600
    few = "SELECT count(*) FROM t"
    wait_until(lambda: reader.execute(few, consistency="stale").fetchone() == (200,))
    read = partial(reader.execute, count, consistency="stale")
    for _ in range(3):
        assert read((400_000,)).fetchone() == (400_000,)
    places = []

    def cancel():
        with Client(cluster.addresses) as client:
            leader = client.leader()
            runs_at = lambda: [  # noqa: E731
                each for each in cluster.addresses if "concat" in str(client.inspect(each))
            ]
            wait_until(runs_at)
            places.extend([leader, *runs_at()])
        reader.cancel()

    canceller = threading.Thread(target=cancel)
    canceller.start()
    with pytest.raises(Interrupted):
        read((10**9,))
    canceller.join()
    leader, place = places
    assert place != leader
    assert read((5,)).fetchone() == (5,)
    many = reader.execute(
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000)"
        " SELECT i FROM n",
        consistency="stale",
    )
    assert len(many.fetchall()) == 200_000


def test_replica_reads_convert_declared_types(driver_connect, cluster, reader, database):
    reader.execute("SELECT 1 FROM t", consistency="session").fetchone()
    connection = driver_connect(
        cluster.addresses, database,
        consistency="session", detect_types=dqlite_dbapi.PARSE_DECLTYPES,
    )  # fmt: skip
    day = (datetime.date(2020, 1, 31),)
    assert connection.execute("SELECT day FROM t LIMIT 1").fetchone() == day
    assert connection.execute(f"SELECT day, ({LONG}) FROM t LIMIT 1").fetchone()[:1] == day
    connection.close()


def test_session_read_succeeds_while_a_follower_is_frozen(driver_connect, victims, database):
    connection = driver_connect(victims.addresses, database, autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    read = partial(connection.execute, "SELECT count(*) FROM t", consistency="session")
    assert read().fetchone() == (0,)
    for index in range(3):
        if index != victims.leader_index():
            victims.pause(index)
            assert read().fetchone() == (0,)
            victims.resume(index)
    connection.close()


@pytest.mark.release
def test_stale_reads_survive_lost_members_within_the_staleness_limit(
    driver_connect, victims, database
):
    """Reads go on with another member; and without a majority for as long as they may be old."""
    connection = driver_connect(victims.addresses, database, autocommit=True)
    connection.execute("CREATE TABLE t (a)")

    def count():
        return connection.execute("SELECT count(*) FROM t", consistency="stale").fetchone()

    assert connection.execute("SELECT * FROM t", consistency="session").fetchall() == []
    for index in range(3):
        victims.kill(index)
        assert count() == (0,)
        victims.heal(60)
    for index in (0, 1):
        victims.kill(index)
    connection.staleness = math.inf
    assert count() == (0,)
    with Client(victims.addresses) as client:  # the last member may lead for a moment
        wait_until(lambda: client.health(5.0).leader is None)
    connection.staleness, connection.timeout = 0.1, 0.5
    with pytest.raises(NoLeader):
        count()
    connection.close()
