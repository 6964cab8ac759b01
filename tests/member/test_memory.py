"""Requests that would take a member's memory."""

from __future__ import annotations

import resource
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dqlite_dbapi import ConnectionLost, DataError, OperationalError, connect
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_node import LocalCluster
from tests.support.large_sql import SELECTS
from tests.support.processes import IS_SANITIZED, peak_memory
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release


@pytest.fixture
def member():
    """A new member, since the most memory counts that it has ever had."""
    with LocalCluster(1, cache_size=16 * MIB) as cluster:
        yield cluster.members[0]


def test_long_statements_are_not_kept_in_the_statement_cache(member, database):
    with RawClient(member.address, database) as client:
        client.execute("CREATE TABLE t (a, b, c)")
        client.execute("BEGIN")
        for number in range(20):
            rows = ",".join(f"({number}, {row}, 'x')" for row in range(50_000))
            client.execute(f"INSERT INTO t VALUES {rows}")
            client.execute("DELETE FROM t")
        assert peak_memory(member.pid) < 120


def test_multi_row_inserts_are_kept_in_the_statement_cache_up_to_a_memory_limit(member, database):
    """Compiled, each has 500 KB."""
    with ExitStack() as stack:
        for _ in range(4):
            client = stack.enter_context(RawClient(member.address, database))
            client.execute("CREATE TABLE IF NOT EXISTS t (a, b, c, d, e)")
            for rows in range(900, 960):
                insert = f"INSERT INTO t VALUES {','.join(['(?,?,?,?,?)'] * rows)}"
                assert client.execute_many(1, insert, *range(rows * 5)).failure is None
        assert peak_memory(member.pid) < 100


def test_regular_expression_that_needs_too_much_memory_is_refused(member, database):
    with RawClient(member.address, database) as client:
        with pytest.raises(Refused):
            client.query("SELECT ? REGEXP ?", "a" * 300_000, "(?:a|b)*[cd]" + "()" * 500)
        assert peak_memory(member.pid) < 300


def test_connections_do_not_each_keep_a_full_page_cache(member, database):
    """SQLite would keep 2 MB for each."""
    with ExitStack() as stack:
        clients = [stack.enter_context(RawClient(member.address, database)) for _ in range(100)]
        clients[0].execute(f"CREATE TABLE t AS {ROWS} SELECT zeroblob(900) AS a FROM n LIMIT 3000")
        before = peak_memory(member.pid)
        for client in clients:
            assert client.query("SELECT sum(length(a)) FROM t") == [(2_700_000,)]
        assert peak_memory(member.pid) < before + 60


def test_threads_do_not_each_keep_what_they_have_freed(member, database):
    with RawClient(member.address, database) as client:
        before = peak_memory(member.pid)
        for _ in range(60):
            client.query("SELECT length(hex(randomblob(?)))", MIB)
        assert peak_memory(member.pid) < before + 30


def test_a_member_runs_within_a_limit_that_counts_the_stacks_of_its_threads(database):
    limited = LocalCluster(1, launcher=["prlimit", f"--data={512 * 10**6}"])
    with limited, RawClient(limited.addresses[0], database) as client:
        assert client.query("SELECT length(randomblob(?))", 50 * MIB) == [(50 * MIB,)]


MIB = 2**20
TOO_BIG = 18
ROWS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n)"
CARELESS = """
static void careless(sqlite3_context *context, int count, sqlite3_value **values)
{
    sqlite3_result_blob(context, sqlite3_malloc(99 << 20), 1, sqlite3_free);
}
"""
ADD = 'return sqlite3_create_function(db, "careless", 0, SQLITE_UTF8, 0, careless, 0, 0);'


@pytest.fixture(scope="module")
def small(build_extension):
    """A member that grants a statement 32 MiB."""
    extensions = [build_extension(ADD, CARELESS)]
    with LocalCluster(1, statement_memory=32 * MIB, extensions=extensions) as cluster:
        yield cluster.members[0]
        assert IS_SANITIZED or peak_memory(cluster.members[0].pid) < 350


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT length(randomblob({33 * MIB}))",
        f"{ROWS} SELECT group_concat(hex(randomblob(999))) FROM n",
        f"{ROWS} SELECT x FROM n ORDER BY randomblob(9999)",
        f"CREATE TEMP TABLE u AS {ROWS} SELECT randomblob(9999) FROM n",
        SELECTS["WITH that squares"](40, "SELECT a AS x FROM t"),
        SELECTS["values"](80_000, "SELECT 1 AS x"),
    ],
    ids=["value", "aggregate", "sort", "temporary table", "expansion", "compiled"],
)
def test_statement_that_exceeds_statement_memory_fails(small, database, sql):
    with closing(connect(small.address, database, autocommit=True)) as db:
        db.executescript("PRAGMA temp_store = memory; CREATE TABLE t (a)")
        with pytest.raises(OperationalError, match=r"32 MiB of memory.*statement_memory"):
            db.execute(sql).fetchall()
        assert db.execute(f"SELECT length(randomblob({31 * MIB}))").fetchone() == (31 * MIB,)
        assert db.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_statement_memory_applies_to_replica_reads(small, database):
    with RawClient(small.address, database) as client:
        client.execute("CREATE TABLE t (a)")
        with pytest.raises(Refused, match="statement_memory"):
            client.read_copy(database, "SELECT randomblob(?)", 33 * MIB, kind=Request.LONG_READ)


def test_uncommitted_changes_do_not_count_towards_statement_memory(small, database):
    with closing(connect(small.address, database)) as db:
        db.executescript("CREATE TABLE t (a)")
        db.execute(f"INSERT INTO t {ROWS} SELECT zeroblob(?) FROM n LIMIT 40", (MIB,))
        assert db.execute("SELECT count(*) FROM t").fetchone() == (40,)


@pytest.mark.parametrize("size", [MIB, 1000])
def test_in_memory_temp_table_counts_towards_statement_memory(small, database, size):
    with closing(connect(small.address, database)) as db:
        db.executescript("PRAGMA temp_store = memory; CREATE TEMP TABLE t (a)")
        with pytest.raises(OperationalError, match="what its connection holds"):
            db.executemany("INSERT INTO t VALUES (zeroblob(?))", [(size,)] * (40 * MIB // size))
        db.rollback()
        assert db.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_driver_notices_the_rollback_after_an_out_of_memory_error(small, database):
    with closing(connect(small.address, database)) as db:
        db.executescript("CREATE TABLE t (a)")
        db.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(OperationalError, match="statement_memory"):
            db.execute("SELECT randomblob(? + a) FROM t", (33 * MIB,))
        assert not db.in_transaction
        assert db.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_batch_that_runs_out_of_memory_leaves_no_transaction_open(small, database):
    """Later writes would be acknowledged, and never committed."""
    with RawClient(small.address, database) as client, RawClient(small.address, database) as other:
        client.execute("CREATE TABLE t (a)")
        sizes = [10 * MIB, 7 * MIB, 20 * MIB]
        client.execute_many(len(sizes), "INSERT INTO t VALUES (zeroblob(?))", *sizes)
        client.execute("INSERT INTO t VALUES ('later')")
        assert other.query("SELECT count(*) FROM t WHERE a = 'later'") == [(1,)]


def test_out_of_memory_while_sending_text_fails_only_the_statement(small, database):
    """SQLite copies it to add a NUL. The first column fills a part of the result."""
    with RawClient(small.address, database) as client:
        sql = "SELECT randomblob(99999), CAST(randomblob(?) AS TEXT)"
        client.send(Request.QUERY_SQL, 0, sql, (20 * MIB,))
        with pytest.raises(Refused, match="statement_memory"):
            client.read()
        assert client.query("SELECT 1") == [(1,)]


@pytest.mark.parametrize("rows", [1, 3000], ids=["number", "size"])
def test_unfinalized_prepared_statements_are_limited_in_number_and_memory(small, database, rows):
    sql = SELECTS["values"](rows, "SELECT 1 AS x")
    with RawClient(small.address, database) as client:
        with pytest.raises(Refused, match="10000 prepared" if rows == 1 else "statement_memory"):
            [client.ask(Request.PREPARE, 0, sql) for _ in range(10_001)]
        assert client.query("SELECT 1") == [(1,)]


@pytest.mark.parametrize("sql", ["SELECT length(?)", "INSERT INTO t VALUES (?)"])
def test_request_larger_than_statement_memory_is_refused(small, database, sql):
    with closing(connect(small.address, database)) as db:
        db.executescript("CREATE TABLE t (a)")
        db.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(DataError, match="at most 33,554,432 at a time"):
            db.execute(sql, (bytes(32 * MIB),))
        assert db.execute("SELECT length(?) FROM t", (bytes(31 * MIB),)).fetchall() == [(31 * MIB,)]
    with RawClient(small.address, database) as client, pytest.raises((OSError, ConnectionLost)):
        client.query(sql, bytes(32 * MIB))


def test_all_statements_together_leave_the_member_a_reserve(database):
    """Each keeps a row while its client does not read."""
    limit = ("env", "MALLOC_ARENA_MAX=1", "prlimit", f"--data={1536 * MIB}")
    options = {"launcher": limit, "pool_threads": 2, "cache_size": 192 * MIB}
    with LocalCluster(1, **options) as cluster, ExitStack() as stack:
        for _ in range(20):
            client = stack.enter_context(RawClient(cluster.addresses[0], database))
            client.send(Request.QUERY_SQL, 0, f"{ROWS} SELECT zeroblob(?) FROM n", (33 * MIB,))
            if client.socket.recv(8, socket.MSG_PEEK)[4] == Response.FAILURE:
                break
        with pytest.raises(Refused, match="may take 1036 MiB together"):
            client.read()
        client.execute("CREATE TABLE t (a)")


def test_values_are_limited_to_a_billion_bytes(raw):
    with pytest.raises(Refused, match=r"too big.*1000000000 bytes") as caught:
        raw.query("SELECT zeroblob(?)", 10**9 + 1)
    assert caught.value.code == TOO_BIG
    assert raw.query("SELECT length(zeroblob(?))", 10**9) == [(10**9,)]


@pytest.mark.parametrize("kind", ["TABLE", "TEMP TABLE"])
def test_the_memory_of_an_abandoned_transaction_comes_back(database, kind):
    """Another thread than that of the event loop frees it."""

    def resident():
        pages = int(Path(f"/proc/{member.pid}/statm").read_text().split()[1])
        return pages * resource.getpagesize()

    with LocalCluster(1, cache_size=512 * MIB) as cluster:
        (member,) = cluster.members
        before = resident()
        with RawClient(member.address, database) as client:
            client.execute(f"PRAGMA temp_store = memory; CREATE {kind} t (a); BEGIN")
            client.execute(f"INSERT INTO t {ROWS} SELECT zeroblob(?) FROM n LIMIT 120", MIB)
            assert resident() > before + 110 * MIB
        wait_until(lambda: resident() < before + 50 * MIB)


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_statement_fails_even_if_a_function_swallows_an_out_of_memory_error(small, database, begin):
    with RawClient(small.address, database) as client:
        client.execute("CREATE TABLE t (a)")
        with pytest.raises(Refused, match="statement_memory"):
            client.query("SELECT careless()")
        for send, ending in (client.execute, ""), (client.query, "RETURNING 1"):
            client.execute(begin)
            with pytest.raises(Refused, match="statement_memory"):
                send(f"INSERT INTO t VALUES (careless()) {ending}")
            assert client.query("SELECT * FROM t") == []
