"""PRAGMA optimize, and how statistics get to all connections."""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.raw import RawClient, Refused
from tests.support.statistics import ORDERS, PLAN, QUERY, add_rows, index_of

STATISTICS = "SELECT tbl, idx, stat FROM sqlite_stat1 ORDER BY 1, 2"
LISTED = [('ANALYZE "main"."orders"',)]


@pytest.fixture
def db(connect):
    client = connect()
    client.execute(ORDERS)
    return client


def entries(client):
    return client.query("SELECT dqlite_index()")[0][0]


@pytest.mark.parametrize(
    "sql",
    ["PRAGMA optimize", "pragma 'MAIN'.Optimize(0x10002)", "PRAGMA optimize = 2", "/**/ analyze"],
)
def test_new_statistics_change_the_plans_of_kept_statements_and_replica_reads(
    db, connect, victim, database, sql
):
    db.execute("ANALYZE sqlite_schema")  # else the new table sqlite_stat1 would change the schema
    other = connect()
    with RawClient(victim.address) as reader:
        ways = [db.query, other.query, lambda text: reader.read_copy(database, text)]
        before = [way(QUERY) for way in ways]
        assert [index_of(way(PLAN)) for way in ways] == ["by_status"] * 3
        assert db.query(sql) == []
        assert [index_of(way(PLAN)) for way in ways] == ["by_customer"] * 3
        # The order of the rows tells the index.
        assert [way(QUERY) for way in ways] == [rows[::-1] for rows in before]


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("PRAGMA optimize(-1)", LISTED),
        ("PRAGMA main.optimize(3)", LISTED),
        ("PRAGMA optimize(1)", []),
        ("PRAGMA optimize(0x10000)", []),
        ("PRAGMA optimize = nonsense", []),
        ("PRAGMA temp.optimize", []),
        ("SELECT * FROM pragma_optimize(0x03)", LISTED),
        ("SELECT m.value, arg FROM pragma_optimize(m.value), json_each('[1, -1]') m", [(-1, -1)]),
        ("SELECT * FROM pragma_optimize", []),
        ("SELECT * FROM pragma_optimize(NULL)", []),
        ("SELECT * FROM pragma_optimize(0x10002)", []),
    ],
)
def test_optimize_with_a_dry_run_or_no_op_mask_writes_nothing(db, sql, rows):
    before = entries(db)
    assert db.query(sql) == rows
    db.query(f"EXPLAIN {sql}")
    db.query("EXPLAIN PRAGMA optimize")
    assert entries(db) == before


def test_optimize_reanalyzes_only_after_a_tenfold_change_in_rows(db):
    db.execute("PRAGMA optimize")
    db.execute(add_rows(1000))
    before = entries(db)
    db.execute("PRAGMA optimize")
    assert entries(db) == before
    for change, size in [(add_rows(20_000), range(10_000, 40_000)), ("DELETE FROM orders", [0])]:
        db.execute(change)
        db.execute("PRAGMA optimize")
        assert db.query("SELECT coalesce(max(stat + 0), 0) FROM sqlite_stat1")[0][0] in size
        assert db.query("PRAGMA optimize(-1)") == []


def test_optimize_samples_rows_whatever_its_mask(db):
    db.execute(add_rows(10_000))
    db.execute("CREATE TABLE log AS SELECT * FROM orders")
    db.execute("CREATE INDEX few ON log (id) WHERE id <= 3")
    db.execute("PRAGMA analysis_limit = 5000")
    db.execute("PRAGMA optimize = 0x10002")
    found = {index: stat for _, index, stat in db.query(STATISTICS)}
    assert found["by_status"].endswith(" 2001")
    assert found["few"] == "3 1"
    ((estimate,),) = db.query(
        "SELECT dqlite_tree_size('main', rootpage, 0) FROM sqlite_schema WHERE name = 'log'"
    )
    assert int(found[None]) == estimate
    assert db.query("PRAGMA analysis_limit") == [(5000,)]
    assert db.query("PRAGMA optimize(-1)") == []


def test_optimize_gathers_the_same_statistics_as_analyze_for_all_table_kinds(db):
    db.execute("""
        CREATE TABLE "it's ""odd"" %s" (a PRIMARY KEY, b UNIQUE) WITHOUT ROWID;
        INSERT INTO "it's ""odd"" %s" VALUES (1, 2);
        CREATE TABLE plain (a); INSERT INTO plain VALUES (1);
        CREATE TABLE empty (a UNIQUE); CREATE INDEX some ON empty (a) WHERE a;
        CREATE VIEW v AS SELECT 1; CREATE VIRTUAL TABLE f USING fts5(a);
        ATTACH '' AS side; CREATE TABLE side.s (a UNIQUE); INSERT INTO s VALUES (1)
    """)
    assert db.query("PRAGMA side.optimize(-1)") == [('ANALYZE "side"."s"',)]
    db.execute("PRAGMA optimize")
    assert ('ANALYZE "main"."plain"',) in db.query("PRAGMA optimize(-1)")
    assert db.query("PRAGMA optimize(3)") == []
    db.execute("PRAGMA optimize(0x10002)")
    assert db.query("PRAGMA optimize(-1)") == []
    gathered = db.query(STATISTICS)
    db.execute("ANALYZE")
    assert db.query(STATISTICS) == [("empty", "some", "0 0"), *gathered]


def test_uneven_row_sizes_do_not_make_optimize_reanalyze(db):
    db.execute(
        "CREATE TABLE notes AS SELECT zeroblob(iif(id < 3, 3000, 50)) FROM orders NOT INDEXED"
    )
    db.execute("ANALYZE")
    assert db.query("PRAGMA optimize(-1)") == []


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_optimize_is_skipped_while_another_writer_holds_the_lock(db, connect, begin):
    writer = connect()
    writer.execute("BEGIN IMMEDIATE")
    db.execute(begin)
    assert db.query("PRAGMA optimize") == []
    prepared = db.ask(Request.PREPARE, 0, "PRAGMA optimize")
    db.ask(Request.EXEC, 0, prepared.id, ())
    assert db.query("PRAGMA optimize(-1)") == LISTED
    writer.execute("ROLLBACK")
    db.ask(Request.EXEC, 0, prepared.id, ())
    assert index_of(db.query(PLAN)) == "by_customer"


@pytest.mark.parametrize("before", ["PRAGMA query_only = ON", "BEGIN; SELECT * FROM orders"])
def test_optimize_does_nothing_on_a_connection_that_cannot_write(db, connect, before):
    other = connect()
    db.execute(before)
    other.execute(add_rows(1))
    assert db.query("PRAGMA optimize") == []
    other.execute(add_rows(1))
    assert other.query("PRAGMA optimize(-1)") == LISTED


@pytest.mark.parametrize(("end", "index"), [("COMMIT", "by_customer"), ("ROLLBACK", "by_status")])
def test_optimize_commits_or_rolls_back_with_its_transaction(db, connect, end, index):
    other = connect()
    db.execute(f"BEGIN; {add_rows(7)}; PRAGMA optimize")
    assert db.query("SELECT changes(), last_insert_rowid()") == [(7, 1007)]
    assert index_of(other.query(PLAN)) == "by_status"
    db.execute(end)
    assert [index_of(each.query(PLAN)) for each in (db, other)] == [index] * 2


@pytest.mark.parametrize("sql", ["PRAGMA optimize", "ANALYZE"])
@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_analyze_between_full_text_writes_keeps_the_index_intact(db, module, sql):
    found = "SELECT rowid FROM f WHERE f MATCH 'word'"
    db.execute(f"CREATE VIRTUAL TABLE f USING {module}(a); ANALYZE sqlite_schema; BEGIN")
    db.execute("INSERT INTO f (rowid, a) VALUES (1, 'word')")
    db.execute("INSERT INTO f (rowid, a) VALUES (2, 'word')")
    db.execute(sql)
    assert db.query(found) == [(1,), (2,)]
    db.execute("DELETE FROM f WHERE rowid = 2; INSERT INTO f (rowid, a) VALUES (3, 'word'); COMMIT")
    assert db.query(found) == [(1,), (3,)]
    assert db.query("PRAGMA integrity_check") == [("ok",)]


def test_schema_stays_write_protected_after_optimize(db):
    db.execute("PRAGMA optimize")
    version = db.query("PRAGMA schema_version")
    db.execute("PRAGMA schema_version = 1; PRAGMA writable_schema = ON")
    assert db.query("PRAGMA schema_version") == version
    with pytest.raises(Refused, match="may not be modified"):
        db.execute("DELETE FROM sqlite_schema")


def test_manually_edited_statistics_reach_other_connections(db, connect):
    other = connect()
    db.execute("ANALYZE")
    assert index_of(other.query(PLAN)) == "by_customer"
    db.execute("UPDATE sqlite_stat1 SET stat = '1000 1' WHERE idx = 'by_status'")
    db.execute("ANALYZE sqlite_schema")
    assert index_of(other.query(PLAN)) == "by_status"


@pytest.mark.parametrize("has_statistics", [True, False])
def test_a_rebuilt_table_keeps_its_statistics(db, has_statistics):
    db.execute(add_rows(10_000))  # more than a sample has
    db.execute("ANALYZE" if has_statistics else "ANALYZE sqlite_schema")
    before = db.query(STATISTICS)
    indexes = db.query("SELECT sql FROM sqlite_schema WHERE type = 'index'")
    db.execute("BEGIN; CREATE TABLE copy AS SELECT * FROM orders; DROP TABLE orders")
    db.execute("ALTER TABLE copy RENAME TO orders")
    for (sql,) in indexes:
        db.execute(sql)
    db.execute("COMMIT")
    assert db.query(STATISTICS) == before
