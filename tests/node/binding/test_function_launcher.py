"""SQL functions written in Python, which members run in processes of their own."""

from __future__ import annotations

import logging
import math
import operator
import os
import random
import re
import shlex
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

import pytest

from dqlite_dbapi import Interrupted, NotSupportedError, OperationalError, connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import load
from dqlite_node import LocalCluster, NodeStartError
from tests.support import sqlfunctions
from tests.support.hosts import is_process
from tests.support.processes import answers_during
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FUNCTIONS = [f"{sqlfunctions.__name__}:register"]


@pytest.fixture(scope="module")
def cluster():
    """One member with the functions."""
    with LocalCluster(1, functions=FUNCTIONS) as cluster:
        yield cluster


@pytest.fixture
def connection(cluster, database):
    with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)")
        connection.executemany("INSERT INTO t (a) VALUES (?)", [("ab",), ("ca",), ("bc",)])
        yield connection


def one(connection, sql, *values):
    return connection.execute(sql, values).fetchone()[0]


@pytest.fixture
def computing(tmp_path):
    """Let a function compute on a connection during a block; gives the future of its statement."""

    @contextmanager
    def run(connection):
        flag = tmp_path / "busy"
        with ThreadPoolExecutor(1) as pool:
            statement = pool.submit(one, connection, "SELECT busy(?)", str(flag))
            wait_until(flag.exists, 60)
            try:
                yield statement
            finally:
                flag.unlink()

    return run


VALUES = [None, 0, -(2**63), 2**63 - 1, 1.5, float("inf"), "", "naïve 東京", b"", b"\0\xff"]


@pytest.mark.parametrize("value", VALUES)
def test_values_round_trip_through_a_user_function(connection, value):
    found = one(connection, "SELECT same(?)", value)
    assert (type(found), found) == (type(value), value)


def test_large_blob_round_trips_through_a_user_function(connection):
    data = bytes(range(256)) * 20_000
    assert one(connection, "SELECT same(?)", data) == data


def test_scalar_function_works_in_select_and_where(connection):
    found = connection.execute("SELECT title(a) FROM t WHERE title(a) <> 'Ca'").fetchall()
    assert found == [("Ab",), ("Bc",)]


def test_user_aggregate_works_with_groups_and_empty_input(connection):
    assert one(connection, "SELECT joined(a) FROM t") == "ABCABC"
    assert one(connection, "SELECT joined(a) || joined(title(a)) FROM t WHERE id < 3") == "ABCA" * 2
    assert one(connection, "SELECT joined(a) FROM t WHERE id > 3") is None
    groups = connection.execute("SELECT joined(a) FROM t GROUP BY id % 2 ORDER BY 1").fetchall()
    assert groups == [("ABBC",), ("CA",)]


def test_user_aggregate_works_as_a_window_function(connection):
    sql = "SELECT joined(a) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) FROM t"
    assert connection.execute(sql).fetchall() == [("AB",), ("ABCA",), ("CABC",)]


def test_user_collation_and_function_work_in_indexes(connection):
    connection.execute("CREATE INDEX by_end ON t (a COLLATE backwards)")
    connection.execute("CREATE INDEX by_title ON t (title(a))")
    found = connection.execute("SELECT a FROM t ORDER BY a COLLATE backwards").fetchall()
    assert found == [("ca",), ("ab",), ("bc",)]
    assert one(connection, "SELECT id FROM t WHERE title(a) = 'Ca'") == 2
    assert one(connection, "PRAGMA integrity_check") == "ok"


def test_load_accepts_a_collation_that_only_the_members_have(cluster, database):
    """This process lacks it, as `dqlite-py restore` and `link` do."""
    script = (
        "CREATE TABLE word (text TEXT PRIMARY KEY COLLATE backwards) WITHOUT ROWID;"
        "INSERT INTO word VALUES ('ab'), ('ca');"
    )
    assert load(parse(cluster.addresses, f"{database}_copy"), script).rows == 2
    with closing(connect(cluster.addresses, f"{database}_copy")) as copy:
        assert copy.execute("SELECT text FROM word").fetchall() == [("ca",), ("ab",)]


def test_user_function_works_in_an_update(connection):
    for _ in range(8):  # later runs may take a shorter way through the member
        connection.execute("UPDATE t SET a = title(a)")
    assert connection.execute("SELECT a FROM t").fetchall() == [("Ab",), ("Ca",), ("Bc",)]


@pytest.mark.parametrize(
    ("sql", "text"),
    [
        ("SELECT fail(5)", "user-defined function raised exception: ValueError: no 5"),
        ("SELECT broken(a) FROM t", "'step' method raised exception: KeyError"),
        ("SELECT crash(1)", r"the process of the function crash\(\) has ended"),
    ],
)
def test_failing_function_raises_and_leaves_the_connection_usable(connection, sql, text):
    with pytest.raises(OperationalError, match=text):
        connection.execute(sql)
    assert one(connection, "SELECT title('go on')") == "Go On"


def test_a_function_ends_with_the_statement_timeout(database):
    with (
        LocalCluster(1, functions=FUNCTIONS, statement_timeout=1.0) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
        pytest.raises(Interrupted, match="limit of 1000 ms"),
    ):
        connection.execute("SELECT compute(600)")


def test_a_function_ends_when_it_is_cancelled(connection, computing):
    with computing(connection) as statement:
        connection.cancel()
        with pytest.raises(Interrupted):
            statement.result(60)


@pytest.mark.release
def test_slow_function_without_arguments_does_not_block_other_clients(
    cluster, connection, database
):
    """SQLite's own are so short that members run them between two messages."""
    calls = 8

    def work():
        for _ in range(calls):
            connection.execute("SELECT pause()")

    with closing(connect(cluster.addresses, database)) as other:

        def ask():
            assert one(other, "SELECT 1") == 1
            time.sleep(0.01)

        assert answers_during(work, ask) > 5 * calls  # each call takes 0.4 s


def test_connection_works_after_abandoning_a_window_function_result(connection):
    """Nobody waits for the aggregate of a window whose rows are not read."""
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 30000)"
    sql = f"{rows} SELECT joined(hex(i)) OVER (ORDER BY i ROWS 3 PRECEDING), i FROM n"
    cursor = connection.execute(sql)
    assert cursor.fetchone() == ("31", 1)
    cursor.close()
    assert one(connection, "SELECT title('x')") == "X"


def test_stale_read_can_call_a_user_function(connection):
    found = connection.execute("SELECT title(a) FROM t WHERE id = 1", consistency="stale")
    assert found.fetchall() == [("Ab",)]


def test_create_function_accepts_a_function_that_the_members_have(connection):
    connection.create_function("title", 1, str.title)
    assert "title" in connection.server.description


def test_killed_function_server_is_restarted(connection, computing, caplog):
    caplog.set_level(logging.INFO)
    worker = one(connection, "SELECT compute(0)")
    with open(f"/proc/{worker}/stat", encoding="utf-8") as stat:
        server = int(stat.read().rpartition(")")[2].split()[1])
    with computing(connection) as statement:
        os.kill(server, signal.SIGKILL)
        # What it computes ends with it: nobody else could end that.
        with pytest.raises(OperationalError, match=r"process of the function busy\(\)"):
            statement.result(60)
    wait_until(lambda: "has ended (status -9)" in caplog.text)
    wait_until(lambda: not os.path.exists(f"/proc/{worker}"))
    assert one(connection, "SELECT title('x')") == "X"


def test_subprocess_of_a_function_does_not_block_the_members_stop(database):
    """Such a process has the member's standard error, which is logged until it ends."""
    with (
        LocalCluster(1, functions=FUNCTIONS) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
    ):
        process = one(connection, "SELECT leave(100)")
    assert is_process(process)
    os.kill(process, signal.SIGKILL)


def test_slow_function_does_not_block_commits_of_other_clients(certificates, database, computing):
    """A function computes on the leader of a TLS cluster, which goes on replicating for others."""
    tls = certificates.member()
    with (
        LocalCluster(2, functions=FUNCTIONS, network_latency_ms=400, tls=tls) as cluster,
        closing(connect(cluster.addresses, database, **tls.client_options)) as busy,
        closing(connect(cluster.addresses, database, **tls.client_options)) as other,
    ):
        leader = cluster.wait_leader()
        other.execute("CREATE TABLE t (a)")
        other.commit()
        with computing(busy) as statement:
            for _ in range(20):
                other.execute("INSERT INTO t VALUES (1)")
                other.commit()
            assert not statement.done()
        assert statement.result()
        assert cluster.wait_leader() == leader


def test_unloadable_function_fails_the_start_with_the_reason():
    for functions, text in (
        (["no_such_module:register"], "No module named 'no_such_module'"),
        ([f"sum/1={sqlfunctions.__name__}:title"], "sum cannot be replaced"),
        (["json"], "is not MODULE:NAME"),
    ):
        with pytest.raises(NodeStartError, match=text), LocalCluster(1, functions=functions):
            pass


def test_functions_can_be_configured_one_by_one(database):
    module = sqlfunctions.__name__
    functions = [f"title/1={module}:title", f"joined/1={module}:Joined", f"rev={module}:backwards"]
    functions.append("regexp/2=operator:contains")
    with (
        LocalCluster(1, functions=functions) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
    ):
        assert one(connection, "SELECT joined(title('x')) WHERE 'a' < 'b' COLLATE rev") == "X"
        assert one(connection, "SELECT 'a.c' REGEXP 'a.c.'") == 1
        connection.create_function("regexp", 2, operator.contains)
        connection.create_function("regexp", 2, re.search)  # as SQLAlchemy does


def test_functions_option_suggested_by_the_error_hint_works(single, database):
    def register(connection):
        yield partial(connection.create_function, "rank", 1, operator.neg)  # beside SQLite's rank()
        yield partial(connection.create_function, "slug", 1, str.casefold, deterministic=True)
        yield partial(connection.create_function, "chance", 0, random.random)
        yield partial(connection.create_aggregate, "joined", 1, sqlfunctions.Joined)
        yield partial(connection.create_collation, "rev", sqlfunctions.backwards)
        connection.create_function("log", 1, math.log)
        yield partial(connection.execute, "SELECT log(1)")

    options = []
    with closing(connect(single.addresses, database)) as connection:
        for each in register(connection):
            with pytest.raises(NotSupportedError) as caught:
                each()
            options += shlex.split(caught.value.hint.partition("--functions ")[2])
    with (
        LocalCluster(1, functions=options) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
    ):
        for each in register(connection):
            each()
        connection.execute("CREATE TABLE t (a COLLATE rev)")
        connection.execute("CREATE INDEX by_slug ON t (slug(a))")
        sql = "SELECT rank(3), rank() OVER (), slug('ß'), log(100), chance() < 1, joined('x')"
        assert connection.execute(sql).fetchone() == (-3, 1, "ss", math.log(100), 1, "X")


def test_a_function_that_a_newer_django_adds_fails_only_its_statements(database):
    """So the program can be upgraded before the members."""

    def added():
        return 7

    added.__module__ = "django.db.backends.sqlite3._functions"
    with (
        LocalCluster(1, functions=["django_date_extract/2=operator:add"]) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
    ):
        connection.create_function("UUIDV7", 0, added)
        with pytest.raises(NotSupportedError, match="restart the members with the program's"):
            connection.execute("SELECT uuidv7()")


def test_write_is_rolled_back_if_its_collation_fails(connection):
    connection.execute("CREATE TABLE word (text TEXT COLLATE backwards)")
    connection.execute("CREATE INDEX by_text ON word (text)")
    connection.execute("INSERT INTO word VALUES ('a')")
    for begin in ("SELECT 1", "BEGIN"):
        connection.execute(begin)
        with pytest.raises(OperationalError, match="the collation backwards has failed"):
            connection.execute("INSERT INTO word VALUES (CAST(x'ff' AS TEXT))")
        assert not connection.in_transaction
        assert one(connection, "SELECT count(*) FROM word") == 1


def test_user_regexp_function_replaces_the_built_in_one(database):
    """Members' own stands only for those that find the same."""
    functions = [f"{sqlfunctions.__name__}:register_search"]
    with (
        LocalCluster(1, functions=functions) as cluster,
        closing(connect(cluster.addresses, database)) as connection,
    ):
        connection.create_function("regexp", 2, operator.contains)
        assert one(connection, "SELECT 'a.c' REGEXP 'a.c.'") == 1
