"""Virtual tables compile and run writes of their own, also for statements that seem to read."""

from __future__ import annotations

import os

import pytest

from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused

pytestmark = pytest.mark.slow

SEARCH = "SELECT id FROM places WHERE west > 1"


@pytest.fixture
def raw(raw):
    raw.execute("CREATE VIRTUAL TABLE places USING rtree (id, west, east)")
    raw.execute("INSERT INTO places VALUES (1, 2, 3)")
    return raw


@pytest.mark.parametrize(
    "sql",
    [
        SEARCH,
        "SELECT name FROM pragma_table_info('places')",
        "PRAGMA integrity_check",
        "SELECT ncol FROM pragma_table_list WHERE name = 'places'",
    ],
)
def test_an_r_tree_is_read_after_a_change_of_the_schema(raw, connect, sql):
    expected, reader = raw.query(sql), connect()
    assert expected
    assert reader.query(sql) == expected
    raw.execute("CREATE TABLE other (a)")
    assert reader.query(sql) == expected


@pytest.mark.parametrize("kind", [Request.READ, Request.LONG_READ])
def test_replica_read_can_query_an_r_tree(raw, connect, database, kind):
    reader = connect()
    assert reader.read_copy(database, SEARCH, kind=kind) == [(1,)]
    raw.execute("CREATE TABLE other (a)")
    assert reader.read_copy(database, SEARCH, kind=kind) == [(1,)]


@pytest.mark.parametrize("sql", ["SAVEPOINT s", "COMMIT"])
def test_savepoint_or_commit_sent_as_a_query_keeps_pending_full_text_writes(raw, sql):
    raw.execute("CREATE VIRTUAL TABLE texts USING fts5 (body)")
    for _ in range(8):  # from its sixth use on, a short statement runs in the event loop
        raw.query("BEGIN")
        raw.query("INSERT INTO texts VALUES (?)", os.urandom(300_000).hex(" ", 20))
        raw.query(sql)
        if sql != "COMMIT":
            raw.query("COMMIT")
    assert raw.query("SELECT count(*) FROM texts") == [(8,)]


WRITE = """
static void run(sqlite3_context *context, int count, sqlite3_value **values)
{
    const char *sql = (const char *)sqlite3_value_text(values[0]);
    sqlite3_result_int(context, sqlite3_exec(sqlite3_context_db_handle(context), sql, 0, 0, 0));
}
"""


def test_function_that_writes_inside_a_select_is_refused(build_extension):
    add = 'return sqlite3_create_function(db, "run", 1, SQLITE_UTF8, 0, run, 0, 0);'
    with (
        LocalCluster(1, extensions=[build_extension(add, WRITE)]) as cluster,
        RawClient(cluster.addresses[0], "app") as raw,
    ):
        raw.execute("ATTACH '' AS other; CREATE TABLE t (a); CREATE TABLE other.u (a)")
        for before, table in [("SELECT 1", "t"), ("BEGIN", "t"), ("SELECT 1", "u")]:
            raw.query(before)  # the last two are within the transaction, which the third one ends
            with pytest.raises(Refused, match="a function in this SELECT writes"):
                raw.query("SELECT run(?)", f"INSERT INTO {table} VALUES (1)")
        raw.execute("INSERT INTO t VALUES (2)")
        assert raw.query("SELECT a FROM t UNION ALL SELECT a FROM u") == [(2,)]
