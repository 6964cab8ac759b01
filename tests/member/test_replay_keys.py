"""The keys of new rows while transactions are parked (native/member/replay/keys.c)."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from dqlite_dbapi.wire.constants import Request
from tests.support.parking import ADD, BEGIN, code_of

pytestmark = pytest.mark.sanitizer

KEYED = "id INTEGER PRIMARY KEY, v"


@pytest.fixture
def db(writers):
    return writers


@pytest.mark.parametrize(
    ("columns", "insert"),
    [
        (KEYED, "INSERT INTO u (v) VALUES (1)"),
        (KEYED, "/* ( */ insert into main.\"u\" as x ([v]) values (1), -- (\n ('x''),(')"),
        (KEYED, 'REPLACE INTO u (v, "ID") VALUES (max(1, 2), NULL), ((SELECT 1), (NULL))'),
        (KEYED, "INSERT INTO u (oid, v) VALUES (NULL /* , */, 1) ON CONFLICT DO NOTHING"),
        (KEYED, "INSERT INTO u VALUES (NULL, 1)"),
        (KEYED, "INSERT INTO u DEFAULT VALUES"),
        ("id INTEGER PRIMARY KEY AUTOINCREMENT, v", "INSERT INTO u (v) VALUES (1)"),
        ("w AS (v + 1), v, id INTEGER PRIMARY KEY", "INSERT INTO u VALUES (1, NULL)"),
        ('"a""b" TEXT, w AS (1), v', "INSERT INTO u VALUES ('x', 1), ('y', 2)"),
        ('"a""b" INTEGER PRIMARY KEY', 'INSERT INTO u ("a""b") VALUES (NULL)'),
        ("oid, v", "INSERT INTO u (oid, v) VALUES (7, 1)"),
        ("id INTEGER PRIMARY KEY DESC, v", "INSERT INTO u (id, v) VALUES (NULL, 1)"),
    ],
)
def test_generated_keys_match_sqlite_in_any_commit_order(db, columns, insert):
    create, insert = f"CREATE TABLE u ({columns})", f"{insert} RETURNING _rowid_, *"
    db.plain.execute(create)
    a, b = db.begin(), db.begin()
    told = [row for client in (a, b, db.plain, a) for row in client.query(insert)]
    b.execute("COMMIT")
    a.execute("COMMIT")
    with closing(sqlite3.connect(":memory:")) as own:
        own.execute(create)
        for _ in range(4):
            own.execute(insert).fetchall()
        right = own.execute("SELECT _rowid_, * FROM u").fetchall()
    assert told == right == db.plain.query("SELECT _rowid_, * FROM u")


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO u VALUES (-5, 0); INSERT INTO u (v) VALUES (1)",
        "INSERT INTO u VALUES (7, 0); DELETE FROM u; INSERT INTO u (v) VALUES (1)",
        "INSERT INTO u VALUES (1, 0), (NULL, 1), ('9', 2), (NULL, (SELECT 3 FROM u LIMIT 0))",
        "SAVEPOINT s; INSERT INTO u (v) VALUES (0); ROLLBACK TO s; INSERT INTO u (v) VALUES (1)",
        "INSERT INTO u (v, id, rowid) VALUES (0, 4, 4); INSERT INTO u (v) VALUES (1)",
        "INSERT INTO u (v) VALUES (0) UNION ALL SELECT 1",
        "REPLACE INTO u VALUES (9, 0), ('1e1', 1), (NULL, 2)",
    ],
)
@pytest.mark.parametrize("more", ["", "AUTOINCREMENT"])
def test_lone_concurrent_transaction_gets_the_same_keys_as_an_ordinary_one(db, script, more):
    a, found = db.open(), []
    a.execute(f"CREATE TABLE u (id INTEGER PRIMARY KEY {more}, v)")
    for begin in ("BEGIN", BEGIN):
        a.execute(f"{begin}; {script}")
        found.append(a.query("SELECT * FROM u"))
        a.execute("ROLLBACK")
    assert found[0] == found[1] != []


@pytest.mark.parametrize("key", ["id", "_rowid_"])
def test_trigger_that_changes_keys_loses_no_rows(db, key):
    db.plain.execute(
        "CREATE TRIGGER g AFTER INSERT ON t"
        f" BEGIN UPDATE t SET {key} = id + 1 WHERE id = new.id; END"
    )
    a = db.begin()
    a.execute("REPLACE INTO t (v) VALUES (1), (2), (3)")
    assert a.query("SELECT * FROM t ORDER BY id") == [(2, 1), (4, 2), (6, 3)]


def test_a_trigger_that_changes_another_column_is_replayed(db):
    db.plain.execute(
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET v = -v WHERE id = new.id; END"
    )
    a = db.begin()
    a.execute(ADD, 1)
    db.plain.execute(ADD, 2)
    a.execute("COMMIT")
    assert a.query("SELECT * FROM t ORDER BY id") == [(1, -1), (2, -2)]


def test_multi_row_insert_reserves_a_key_for_each_row(db):
    a = db.begin()
    a.execute("INSERT INTO t (v) VALUES " + ", ".join(f"({i})" for i in range(1, 401)))
    assert db.plain.execute(ADD, 401).last_insert_id == 401
    a.execute("COMMIT")
    assert a.query("SELECT count(*) FROM t WHERE id = v") == [(401,)]


def test_a_key_that_the_client_has_chosen_is_reserved(db):
    a = db.begin()
    a.execute("INSERT INTO t VALUES (1, 1)")
    assert db.plain.execute(ADD, 2).last_insert_id == 2
    a.execute("COMMIT")


def test_the_key_of_a_row_that_was_not_inserted_may_be_taken(db):
    db.plain.execute(ADD, 1)
    a = db.begin()
    assert code_of(a, ADD, 1) == 2067
    a.execute("INSERT OR IGNORE INTO t (v) VALUES (1)")
    db.plain.execute("INSERT INTO t SELECT NULL, 2")
    a.execute("COMMIT")
    assert a.query("SELECT * FROM t ORDER BY id") == [(1, 1), (2, 2)]


def test_an_upsert_by_a_text_key_has_no_conflict_over_its_rowid(db):
    upsert = "INSERT INTO u VALUES ('x', 1) ON CONFLICT DO UPDATE SET n = n + 1"
    db.plain.execute("CREATE TABLE u (name TEXT PRIMARY KEY, n)")
    a = db.begin()
    a.execute(upsert)
    db.plain.execute(upsert)
    a.execute("COMMIT")
    assert a.query("SELECT * FROM u") == [("x", 2)]


def test_a_rollback_gives_its_keys_back(db):
    a = db.begin()
    a.execute(ADD, 1)
    db.park()
    a.execute("ROLLBACK")
    assert db.plain.execute(ADD, 2).last_insert_id == 1


def test_an_insert_into_a_table_without_rowid_is_parked(db):
    db.plain.execute("CREATE TABLE u (v PRIMARY KEY) WITHOUT ROWID")
    a = db.begin()
    a.execute("INSERT INTO u SELECT 1")
    db.plain.execute("INSERT INTO u (v) VALUES (2)")
    a.execute("COMMIT")
    assert a.query("SELECT v FROM u") == [(1,), (2,)]


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE u (v, _rowid_)",
        "CREATE VIRTUAL TABLE u USING fts5 (v)",
        "CREATE TABLE u (v); CREATE TRIGGER g INSERT ON u BEGIN SELECT new.rowid; END",
        "CREATE TABLE u (v); CREATE TRIGGER g AFTER INSERT ON u BEGIN INSERT INTO u SELECT 0; END",
        "CREATE TABLE u (v); CREATE TRIGGER g DELETE ON t BEGIN INSERT INTO [U] VALUES (0); END",
        "CREATE TABLE u (v); INSERT INTO u (rowid) VALUES (9223372036854775807)",
    ],
)
def test_transaction_keeps_the_write_lock_if_its_keys_cannot_be_reserved(db, schema):
    db.plain.execute(schema)
    a = db.begin()
    a.execute("INSERT INTO u (v) VALUES (1)")
    db.assert_locked()
    a.execute("COMMIT")
    assert a.query("SELECT v FROM u WHERE v = 1") == [(1,)]


def test_an_insert_that_waits_behind_a_migration_gets_the_new_table(db):
    parked, other = db.begin(), db.open()
    parked.execute(ADD, 0)
    for value in range(1, 12):
        other.execute(ADD, value)
    db.plain.execute("BEGIN IMMEDIATE; DROP TABLE t; CREATE TABLE t (v PRIMARY KEY) WITHOUT ROWID")
    other.send(Request.EXEC_SQL, 0, ADD, ("new",))
    db.plain.execute("COMMIT")
    other.read()
    assert other.query("SELECT * FROM t") == [("new",)]


def test_replay_functions_are_installed_only_on_connections_that_need_them(db):
    a, other = db.begin(), db.open()
    a.execute("INSERT INTO t (v) VALUES (random()); COMMIT")
    other.execute(ADD, 1)
    own = "SELECT name FROM pragma_function_list WHERE NOT builtin AND name IN (?, ?)"
    assert other.query(own, "random", "dqlite_key") == []
    assert len(a.query(own, "random", "dqlite_key")) == 2
    assert code_of(other, "SELECT dqlite_key(1)") == 1
