"""A member ends statements and transactions that nobody waits for, or that take too long."""

from __future__ import annotations

import json
import select
import time
from contextlib import closing, suppress
from functools import partial

import pytest

import dqlite_dbapi
from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.responses import decode_failure
from dqlite_node import LocalCluster
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT, transfer_at_once
from tests.support.processes import wait_until_idle
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {})"
#: An SQL function that makes a file, and returns when that is gone.
HELD_UP = """
#include <fcntl.h>
#include <unistd.h>
static void held_up(sqlite3_context *context, int count, sqlite3_value **values) {
    static const char path[] = "%s";
    for (creat(path, 0600); access(path, F_OK) == 0;) usleep(10000);
    sqlite3_result_text(context, "deposed leader", -1, SQLITE_STATIC);
}
"""
ADD_HELD_UP = 'return sqlite3_create_function(db, "held_up", 0, SQLITE_UTF8, 0, held_up, 0, 0);'
ENDLESS = ROWS.format(10**12) + " SELECT count(*) FROM c"
LARGE = ROWS.format(20_000) + " SELECT hex(zeroblob(250)) FROM c"
UNREAD = ROWS.format(6000) + " SELECT zeroblob(3000) FROM c"  #: more than sockets buffer
#: From each character, the search goes to the end of the text.
SEARCH = "SELECT printf('%.*c', 1000000, 'a') REGEXP '[ab]*[cd]'"
ENDED = 265


@pytest.mark.parametrize("begin", ["", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("sql", [ENDLESS, LARGE, f"INSERT INTO t(a) {LARGE} RETURNING a"])
def test_a_client_that_goes_away_leaves_no_lock(raw, connect, sql, begin):
    """While the statement runs, or between two parts of its rows."""
    with closing(connect()) as client:
        if begin:
            client.execute(begin)
        client.send(Request.QUERY_SQL, 0, sql, ())
        if sql is not ENDLESS:
            client.read_part([])


def test_statements_of_disconnected_clients_stop_using_cpu(raw, connect, victim):
    for _ in range(6):
        with closing(connect()) as client:
            client.send(Request.QUERY_SQL, 0, ENDLESS, ())
            time.sleep(0.02)
    assert raw.query("SELECT a FROM t") == [("x",)]
    wait_until_idle([victim.cluster.members[0].pid])


def test_long_statements_do_not_hold_up_other_clients(raw, connect):
    for _ in range(20):
        connect().send(Request.QUERY_SQL, 0, ENDLESS, ())
    time.sleep(0.2)
    other = connect()
    for number in range(2, 12):
        other.execute("INSERT INTO t VALUES (?, 'y')", number)
        assert other.query("SELECT count(*) FROM t") == [(number,)]


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO t(a) {ENDLESS}", SEARCH])
def test_another_session_cancels_a_statement(victim, raw, sql):
    ((number,),) = raw.query("SELECT dqlite_session()")
    raw.send(Request.QUERY_SQL, 0, sql, ())
    with RawClient(victim.address) as other:
        ask = partial(other.read_copy, "")

        def running():
            return json.loads(ask("SELECT dqlite_statements()")[0][0])

        # The statements that the test before has abandoned may still be ending.
        wait_until(lambda: [each[0] for each in running()] == [number])
        ((session, ms, text),) = running()
        assert (session, text) == (number, sql)
        assert ms >= 100
        ask("SELECT dqlite_cancel(1)")  # nobody has this number
        ask("SELECT dqlite_cancel(?)", number)
    with pytest.raises(Refused) as caught:
        raw.read()
    assert caught.value.code == ENDED
    assert raw.query("SELECT count(*) FROM t") == [(1,)]
    with RawClient(victim.address) as other:
        assert other.read_copy("", "SELECT dqlite_statements()") == [("[]",)]


@pytest.mark.parametrize("sql", [ENDLESS, ROWS.format(10**12) + " SELECT x FROM c"])
def test_interrupt_ends_a_read(raw, sql):
    """Before its first row, and between two parts of its rows."""
    raw.execute("BEGIN")
    raw.execute("INSERT INTO t VALUES (2, 'y')")
    raw.send(Request.QUERY_SQL, 0, sql, ())
    raw.send(Request.INTERRUPT, 0)
    last: tuple[int, ...] = ()
    while last[-1:] != (Response.EMPTY,):
        last = (*last[-1:], raw.receive().kind)
    assert last == (Response.FAILURE, Response.EMPTY)
    raw.execute("COMMIT")
    assert raw.query("SELECT count(*) FROM t") == [(2,)]


def test_interrupt_does_not_end_a_write(raw):
    raw.execute("BEGIN")
    raw.send(Request.QUERY_SQL, 0, f"INSERT INTO t(a) {LARGE} RETURNING a", ())
    raw.send(Request.INTERRUPT, 0)
    found: list[tuple[str]] = []
    while raw.read_part(found):
        pass
    assert raw.read().kind == Response.EMPTY
    raw.execute("COMMIT")
    assert raw.query("SELECT count(*) FROM t") == [(len(found) + 1,)]


def test_unread_result_does_not_block_writes_after_leadership_changes(cluster, database):
    """A member that no longer leads ends the statement, else it could apply nothing more."""
    first = cluster.leader_index()
    second = (first + 1) % 3
    with RawClient(cluster.addresses[first], database) as client:
        client.execute("CREATE TABLE t (a)")
        client.send(Request.QUERY_SQL, 0, f"INSERT INTO t {UNREAD} RETURNING a", ())
        client.read_part([])
        for index in (second, first):
            transfer_at_once(cluster.addresses, index + 1)
            wait_until(lambda index=index: cluster.leader_index() == index)
            with RawClient(cluster.addresses[index], database) as other:
                other.execute("INSERT INTO t VALUES (1)")
        with RawClient(cluster.addresses[first], database) as other:
            assert other.query("SELECT count(*) FROM t") == [(2,)]


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO t {ENDLESS}"])
def test_a_member_that_no_longer_leads_ends_long_statements(cluster, database, sql):
    """Else it would wait for them, and answer nobody meanwhile."""
    first = cluster.leader_index()
    with (
        RawClient(cluster.addresses[first], database) as client,
        RawClient(cluster.addresses[first]) as other,
    ):
        client.execute("CREATE TABLE t (a)")
        client.send(Request.QUERY_SQL, 0, sql, ())
        wait_until(lambda: other.read_copy("", "SELECT dqlite_statements()") != [("[]",)])
        transfer_at_once(cluster.addresses, (first + 1) % 3 + 1)
        with pytest.raises(Refused, match="interrupted"):
            client.read()
        assert other.read_copy("", "SELECT dqlite_statements()") == [("[]",)]


@pytest.mark.release
@pytest.mark.parametrize("verb", ["", "INSERT INTO t"])
def test_leader_steps_down_during_a_blocked_statement_which_has_no_effect(
    build_extension, database, tmp_path, verb
):
    """It follows and leads again meanwhile, and the statement has no effect."""
    extension = build_extension(ADD_HELD_UP, HELD_UP % (tmp_path / "runs"))
    cluster = LocalCluster(3, extensions=[extension], **PATIENT)
    with cluster:
        first = cluster.leader_index()
        other = (first + 1) % 3
        with RawClient(cluster.addresses[first], database, timeout=60) as client:
            client.execute("CREATE TABLE t (a)")
            client.send(Request.EXEC_SQL, 0, f"{verb} SELECT held_up() FROM json_each('[1]')", ())
            wait_until((tmp_path / "runs").exists)
            try:
                transfer_at_once(cluster.addresses, cluster.members[other].id)
                with closing(dqlite_dbapi.connect(cluster.addresses, database)) as writer, writer:
                    writer.execute("INSERT INTO t VALUES ('next leader')")
                transfer_at_once(cluster.addresses, cluster.members[first].id)
            finally:
                (tmp_path / "runs").unlink()
            with suppress(Refused):
                client.read()
        with closing(dqlite_dbapi.connect(cluster.addresses, database)) as reader:
            assert reader.execute("SELECT a FROM t").fetchall() == [("next leader",)]
        assert replicas_agree(cluster.addresses, database)


@pytest.fixture(scope="module")
def strict():
    """A member with short limits."""
    with LocalCluster(1, statement_timeout=1, idle_transaction_timeout=0.3) as cluster:
        yield cluster.addresses[0]


def test_statement_timeout_ends_a_query_and_the_connection_stays_usable(strict, database):
    with RawClient(strict, database) as client:
        with pytest.raises(Refused) as caught:
            client.query(ENDLESS)
        assert caught.value.code == ENDED
        assert client.query("SELECT 1") == [(1,)]


def test_statement_timeout_that_expires_after_the_commit_does_no_harm(database):
    """SQLite looks at the clock every 1000 steps: for one of these numbers after the COMMIT."""
    with (
        LocalCluster(1, statement_timeout=0.01) as cluster,
        RawClient(cluster.addresses[0], database) as client,
    ):
        for rows in range(75, 100):
            with suppress(Refused):
                query = ROWS.format(rows) + " SELECT zeroblob(200000) AS a FROM c"
                client.execute(f"CREATE TABLE t{rows} AS {query}")
            client.send(Request.EXEC_SQL, 0, f"CREATE TABLE next{rows} (a)", ())
            answer = client.receive()  # on a busy machine this exceeds the limit, too
            assert answer.kind == Response.RESULT or decode_failure(answer.body)[0] == ENDED


def test_statement_timeout_does_not_count_waiting_for_a_slow_reader(strict, database):
    with RawClient(strict, database) as client:
        client.send(Request.QUERY_SQL, 0, LARGE, ())
        found = []
        client.read_part(found)
        time.sleep(1.1)
        while client.read_part(found):
            pass
        assert len(found) == 20_000


def consume(client):
    """Read whatever is on its way, and ask for more."""
    while True:
        client.query("SELECT 1")


@pytest.mark.parametrize("rows", ["", LARGE], ids=["idle", "unread rows"])
def test_idle_transaction_timeout_disconnects_the_client_and_frees_the_lock(strict, database, rows):
    with (
        RawClient(strict, database) as client,
        RawClient(strict, database, patience=60_000) as other,
    ):
        other.execute("CREATE TABLE t (a)")
        client.execute("BEGIN IMMEDIATE")
        if rows:
            client.send(Request.QUERY_SQL, 0, rows, ())
        other.execute("INSERT INTO t VALUES (1)")
        with pytest.raises((ConnectionLost, ConnectionError)):
            consume(client)


def test_a_transaction_that_waits_for_a_named_lock_is_not_idle(database):
    with (
        LocalCluster(1, idle_transaction_timeout=1) as cluster,
        closing(dqlite_dbapi.connect(cluster.addresses, database)) as holder,
        closing(dqlite_dbapi.connect(cluster.addresses, database)) as client,
    ):
        client.execute("CREATE TABLE t (a)")
        client.commit()
        holder.acquire_lock("job")
        client.execute("INSERT INTO t VALUES (1)")
        assert not client.acquire_lock("job", timeout=2.5)
        client.commit()
        assert holder.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_a_transaction_is_not_idle_while_the_member_stalls(database):
    with (
        LocalCluster(1, idle_transaction_timeout=1) as cluster,
        RawClient(cluster.addresses[0], database) as client,
    ):
        client.execute("BEGIN IMMEDIATE")
        cluster.members[0].pause()
        client.send(Request.EXEC_SQL, 0, "CREATE TABLE t (a)", ())
        time.sleep(1.5)
        cluster.members[0].resume()
        client.read()
        client.execute("COMMIT")
        assert client.query("SELECT count(*) FROM t") == [(0,)]


def test_a_transaction_that_waits_for_another_writer_is_not_idle(database):
    with (
        LocalCluster(1, idle_transaction_timeout=0.3, busy_timeout_ms=60_000) as cluster,
        RawClient(cluster.addresses[0], database) as writer,
        RawClient(cluster.addresses[0], database) as client,
    ):
        writer.execute("CREATE TABLE t (a)")
        writer.send(Request.EXEC_SQL, 0, f"INSERT INTO t {ENDLESS}", ())
        wait_until(lambda: client.read_copy("", "SELECT dqlite_statements()") != [("[]",)])
        client.send(Request.EXEC_SQL, 0, "BEGIN; INSERT INTO t VALUES (1)", ())
        assert not select.select([client.socket], [], [], 0.7)[0]
        writer.close()
        client.read()
        with pytest.raises((ConnectionLost, ConnectionError)):  # now it is
            client.read()
