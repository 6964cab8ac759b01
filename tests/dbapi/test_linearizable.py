"""Reads with consistency="linearizable", with and without the read index."""

from __future__ import annotations

import pytest

from dqlite_dbapi import Client, Error
from tests.support.plain import beside_plain

READ = "SELECT v FROM t WHERE v > ?"
SERIES = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n"
#: Options of the connection, and of the call. Each takes another way through the driver.
WAYS = {
    "option": ({"consistency": "linearizable"}, {}),
    "special": ({"consistency": "linearizable", "slow_query": 3600}, {}),
    "argument": ({}, {"consistency": "linearizable"}),
}
each_way = pytest.mark.parametrize(("options", "call"), WAYS.values(), ids=WAYS)


def index(connection):
    return connection.execute("SELECT dqlite_index()", consistency="leader").fetchone()[0]


@pytest.fixture
def open_on(driver_connect, database):
    opened = []

    def open_one(cluster, **options):
        opened.append(driver_connect(cluster.addresses, database, autocommit=True, **options))
        opened[-1].execute("CREATE TABLE IF NOT EXISTS t AS SELECT 1 AS v")
        return opened[-1]

    yield open_one
    for connection in opened:
        connection.close()


@each_way
def test_reads_neither_write_to_the_log_nor_wait_for_a_writer(open_on, cluster, options, call):
    reader, writer = open_on(cluster, **options), open_on(cluster)
    writer.execute("BEGIN")
    writer.execute("UPDATE t SET v = 2")
    before = index(reader)
    for _ in range(50):
        assert reader.execute(READ, (0,), **call).fetchall() == [(1,)]
    assert index(reader) - before < 25  # members write now and then by themselves
    writer.execute("COMMIT")
    assert reader.execute(READ, (0,), **call).fetchall() == [(2,)]


@each_way
def test_rows_arrive_as_they_are_fetched(connect, options, call):
    reader = connect(**options)
    cursor = reader.execute(SERIES, **call)  # has no end
    assert cursor.fetchmany(30_000)[-1] == (30_000,)
    cursor.close()
    many = tuple(range(300))
    assert reader.execute(f"SELECT {', '.join('?' * 300)}", many, **call).fetchone() == many


@pytest.mark.parametrize(
    "pragma", ["index_list(n)", "index_info(i)", "index_xinfo(i)", "foreign_key_list(n)"]
)
def test_pragmas_know_a_table_that_another_connection_has_made(open_on, cluster, pragma):
    reader, writer = open_on(cluster, consistency="linearizable"), open_on(cluster)
    reader.execute(READ, (0,)).fetchall()
    writer.executescript("CREATE TABLE n (v REFERENCES t); CREATE INDEX i ON n (v)")
    expected = writer.execute(f"PRAGMA {pragma}").fetchall()
    assert reader.execute(f"PRAGMA {pragma}").fetchall() == expected != []


@each_way
@pytest.mark.slow
@pytest.mark.parametrize("first", ["SELECT 1", "BEGIN"])
def test_read_fails_without_a_quorum(driver_connect, patient_cluster, options, call, first):
    reader = driver_connect(patient_cluster.addresses, "majority", timeout=1, **options)
    followers = set(range(3)) - {patient_cluster.leader_index()}
    try:
        reader.execute(first, consistency="leader")
        for number in followers:
            patient_cluster.pause(number)
        with pytest.raises(Error):
            reader.execute("SELECT * FROM sqlite_master", **call)
    finally:
        reader.close()
        patient_cluster.heal()


@pytest.fixture(scope="module")
def mixed_cluster():
    with beside_plain(2) as cluster:
        yield cluster


@each_way
@pytest.mark.slow
def test_read_is_confirmed_by_a_write_only_on_a_plain_leader(open_on, mixed_cluster, options, call):
    """Another program's leader has no read index, so a write confirms the read there."""

    def writes():
        before = witness.execute("PRAGMA data_version").fetchone()
        assert reader.execute(READ, (0,), **call).fetchall() == [(1,)]
        assert not reader.in_transaction
        return witness.execute("PRAGMA data_version").fetchone() != before

    with Client(mixed_cluster.addresses) as client:
        reader, witness = open_on(mixed_cluster, **options), open_on(mixed_cluster)
        ours, plain = mixed_cluster.members
        for leader in (plain, ours):
            client.transfer(leader.id)
            assert [writes(), writes()] == [leader is plain] * 2
