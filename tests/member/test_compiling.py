"""Statements are compiled where Raft does not wait for them, and nobody has to wait for the end."""

from __future__ import annotations

import json
from contextlib import ExitStack, closing
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.large_sql import SELECTS, TABLES, each
from tests.support.leaders import PATIENT, transfer_at_once
from tests.support.processes import answers_during
from tests.support.raw import FOREVER, RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FEW = 8
ENDED, TOO_LONG = 265, 521
#: SQLite compares each name with all before it: these take tenths of a second, and many minutes.
SLOW = f"WITH {each(6000, 'c{0} AS (SELECT 1)')} SELECT 1 AS x"
ENDLESS = f"WITH {each(200_000, 'c{0} AS (SELECT 1)')} SELECT 1 AS x"


def running(client):
    """Return the numbers of the connections whose statements the member lists, with their texts."""
    ((listed,),) = client.read_copy("", "SELECT dqlite_statements()")
    return {session: sql for session, _, sql in json.loads(listed)}


def begin_endless(client, observer):
    ((session,),) = client.query("SELECT dqlite_session()")
    client.send(Request.QUERY_SQL, 0, ENDLESS, ())
    wait_until(lambda: session in running(observer))
    return session


@pytest.mark.release
@pytest.mark.parametrize(
    "send",
    [
        lambda client: client.query(SLOW),
        lambda client: client.execute(f"INSERT INTO t(a) {SLOW}"),
        lambda client: client.execute(f"DELETE FROM t; {SLOW}"),
        lambda client: client.execute_many(0, f"DELETE FROM t; {SLOW}"),
        lambda client: client.ask(Request.PREPARE, 0, SLOW),
        lambda client: client.execute(f"CREATE VIEW IF NOT EXISTS v AS {SLOW}"),
    ],
    ids=["query", "write", "second statement", "many", "prepare", "view"],
)
def test_others_are_served_while_a_statement_is_compiled(raw, connect, send):
    assert answers_during(partial(send, raw), partial(connect().query, "SELECT 1")) > FEW


@pytest.mark.release
def test_compiling_thousands_of_named_parameters_does_not_block_other_clients(
    raw, connect, victim, database
):
    values = {f"id_{n}": n for n in range(10_000)}
    sql = f"SELECT count(*) FROM t WHERE id IN ({', '.join(f':{name}' for name in values)})"
    found = []

    def ask():
        with closing(dqlite_dbapi.connect(victim.address, database)) as db:
            found.extend(db.execute(sql, values))

    assert answers_during(ask, partial(connect().query, "SELECT 1")) > FEW
    assert found == [(1,)]


@pytest.mark.release
@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_slow_recompile_after_a_view_change_does_not_block_other_clients(raw, connect, begin):
    """Also if the connection has kept the statement, and then learns of the view late."""
    other, sql = connect(), "SELECT x FROM v"
    raw.execute("CREATE VIEW v AS SELECT a AS x FROM t WHERE id = 1")
    raw.execute(begin)
    for _ in range(8):
        raw.query(sql)
    other.execute(f"DROP VIEW v; CREATE VIEW v AS {SLOW}")
    if begin == "BEGIN":
        raw.query(sql)
        raw.execute("COMMIT")
    assert answers_during(partial(raw.query, sql), partial(other.query, "SELECT 1")) > FEW


def test_short_replica_read_is_refused_if_compiling_takes_too_long(raw, database):
    raw.execute(f"CREATE VIEW v AS {SELECTS['WITH that doubles'](14, 'SELECT 1 AS x')}")
    with pytest.raises(Refused) as caught:
        raw.read_copy(database, "SELECT x FROM v")
    assert caught.value.code == TOO_LONG


def test_compiling_is_listed_and_can_be_cancelled(raw, connect):
    other = connect()
    raw.execute("BEGIN; UPDATE t SET a = 'kept'")
    session = begin_endless(raw, other)
    assert running(other)[session].startswith("WITH c1 AS")
    other.read_copy("", "SELECT dqlite_cancel(?)", session)
    with pytest.raises(Refused) as caught:
        raw.read()
    assert caught.value.code == ENDED
    raw.execute("COMMIT")
    assert other.query("SELECT a FROM t") == [("kept",)]
    assert session not in running(other)


def test_compiling_ends_when_its_client_goes(raw, connect):
    client = connect()
    session = begin_endless(client, raw)
    client.close()
    wait_until(lambda: session not in running(raw))


@pytest.mark.parametrize(
    "sql", [ENDLESS, SELECTS["FTS5 alternatives"](10**6, "")], ids=["statement", "full-text query"]
)
def test_statement_timeout_applies_to_compiling(database, sql):
    with (
        LocalCluster(1, statement_timeout=0.2) as cluster,
        RawClient(cluster.addresses[0], database, timeout=60) as client,
    ):
        client.execute(";".join(TABLES))
        with pytest.raises(Refused, match="limit of 200 ms"):
            client.query(sql)


@pytest.mark.parametrize("tail", ["", ";", " -- note", "; /* note */ ;\n-- note\n", "/* open"])
def test_query_may_end_with_semicolons_and_comments(raw, tail):
    assert raw.query(f"SELECT a FROM t{tail}") == [("x",)]
    assert raw.ask(Request.PREPARE, 0, f"SELECT a FROM t{tail}").params == 0


@pytest.mark.parametrize("tail", ["; SELECT 1", "; /* note */ nonsense", f"; {SLOW}"], ids=len)
def test_query_followed_by_a_second_statement_is_refused(raw, tail):
    for send in raw.query, partial(raw.ask, Request.PREPARE, 0):
        with pytest.raises(Refused, match="nonempty statement tail"):
            send(f"SELECT a FROM t{tail}")


@pytest.mark.release
def test_a_large_value_is_read_and_written_in_another_thread(raw, connect):
    ask, value = partial(connect().query, "SELECT 1"), bytes(40 << 20)
    write, read = "UPDATE t SET a = ? WHERE id = 1", "SELECT a < 'x' FROM t WHERE id = 1"
    for _ in range(8):
        raw.execute(write, b"")
        raw.query(read)
    assert answers_during(partial(raw.execute, write, value), ask) > FEW
    assert raw.query(read) == [(0,)]
    assert answers_during(lambda: [raw.query(read) for _ in range(FEW)], ask) > 3 * FEW


def test_a_member_steps_down_and_stops_while_it_compiles(database):
    with LocalCluster(2, **PATIENT) as cluster, dqlite_dbapi.Client(cluster.addresses) as client:
        for ends in ("leadership", "process"):
            leader = cluster.members[cluster.addresses.index(client.leader())]
            with RawClient(leader.address, database) as raw, RawClient(leader.address) as observer:
                begin_endless(raw, observer)
                if ends == "process":
                    leader.stop(handover=False)  # raises if it has to be killed
                    continue
                transfer_at_once(
                    cluster.addresses,
                    next(each.id for each in cluster.members if each is not leader),
                )
                with pytest.raises(Refused, match="interrupted"):
                    raw.read()


def test_follower_keeps_replicating_while_statements_occupy_all_threads(database):
    endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x FROM n) SELECT count(*) FROM n"
    with (
        LocalCluster(2, pool_threads=1, kept_log=1 << 20, **PATIENT) as cluster,
        closing(dqlite_dbapi.connect(cluster.addresses, database, autocommit=True)) as db,
        ExitStack() as stack,
    ):
        db.execute("CREATE TABLE t (a)")
        address = next(each for each in cluster.addresses if each != db.server.address)
        observer, *readers = (stack.enter_context(RawClient(address)) for _ in range(7))
        wait_until(lambda: observer.read_copy("", "SELECT dqlite_size(?)", database) != [(None,)])
        for reader in readers:
            reader.send(Request.LONG_READ, FOREVER, 0, database, endless, ())
        wait_until(lambda: running(observer))
        for _ in range(40):  # the log needs new files
            db.execute("INSERT INTO t VALUES (zeroblob(100000))")
        count = "SELECT max(rowid) FROM t"
        wait_until(lambda: observer.read_copy(database, count) == [(40,)])
        assert len(running(observer)) == 1
