"""Copies of databases whose definitions only members understand: newer syntax, own functions."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import sqlite_vec

import dqlite_dbapi
from dqlite_dbapi import DataError, NotSupportedError
from dqlite_dbapi.backup import schema_stubs
from dqlite_dbapi.backup.integrity import check_integrity
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import dump, load, restore, snapshot
from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow

ROWS = "INSERT INTO t (a, b) VALUES ('x y', 1), ('Z', 2), ('ä', 3), ('a10', 4), ('a9', 5)"
PLAIN = f"CREATE TABLE t (a TEXT, b INT); {ROWS}"
#: Each has a table `t` with the columns `a` and `b`.
SCHEMAS = {
    "view": f"{PLAIN}; CREATE VIEW v AS SELECT group_concat(a ORDER BY b) AS list FROM t;"
    " CREATE TRIGGER r INSTEAD OF DELETE ON v BEGIN DELETE FROM t; END",
    "trigger": f"{PLAIN}; CREATE TRIGGER r AFTER INSERT ON t BEGIN UPDATE t SET b = 1_000; END",
    "indexes": f"{PLAIN}; CREATE INDEX i ON t (b) WHERE b < 1_000; CREATE INDEX j ON t (a);"
    " CREATE UNIQUE INDEX k ON t (iif(b, a))",
    "newer_function": f"{PLAIN}; CREATE INDEX i ON t (concat(a, b))",
    "other_result": f"{PLAIN}; CREATE INDEX i ON t (datetime(b, 'unixepoch', 'subsec'))",
    "check": f"CREATE TABLE t (a TEXT UNIQUE, b INT CHECK (b < 1_000), CHECK (iif(b, 1))); {ROWS}",
    "generated": "CREATE TABLE t (s TEXT AS (iif(b, a)) STORED NOT NULL UNIQUE, a TEXT, b ANY,"
    " v TEXT AS (iif(b, a)) NOT NULL UNIQUE, w INT AS (b * 1_000)) STRICT;"
    f" CREATE INDEX i ON t (b) WHERE v > 'a'; CREATE INDEX j ON t (w); {ROWS}",
    "default": "CREATE TABLE t (a TEXT, c DEFAULT (iif(1, 2))); INSERT INTO t (a) VALUES ('x');"
    " ALTER TABLE t ADD COLUMN b INT DEFAULT 1_000; ALTER TABLE t ADD d CHECK (d < 0xFF_FF)",
    "keyed": f"CREATE TABLE t (b INT CHECK (b < 1_0), a TEXT PRIMARY KEY) WITHOUT ROWID; {ROWS}",
    "own_function": "CREATE TABLE t (a TEXT CHECK (shout(a) != '' AND a REGEXP '.'), b INT,"
    f" v AS (shout(a)), s AS (shout(a)) STORED); CREATE INDEX i ON t (shout(a)); {ROWS}",
    "own_collation": "CREATE TABLE t (a TEXT COLLATE backwards PRIMARY KEY, b INT UNIQUE)"
    f" WITHOUT ROWID; CREATE INDEX i ON t (a, b); {ROWS}",
    "full_text": "CREATE VIRTUAL TABLE t USING fts5(a, b UNINDEXED, tokendata=1);"
    f" INSERT INTO t (t, rank) VALUES ('secure-delete', 1); {ROWS}; DELETE FROM t WHERE b = 2",
    "external_text": f"{PLAIN}; CREATE VIRTUAL TABLE f USING fts5(a, content=t, content_rowid=b,"
    " tokendata=1); INSERT INTO f (f) VALUES ('rebuild')",
}
SELECT = "SELECT a, b FROM t"
DEFINITIONS = "SELECT name, sql FROM sqlite_master ORDER BY name"


def register(connection):
    """What only the members have."""
    connection.create_function("shout", 1, str.upper, deterministic=True)
    connection.create_collation("backwards", lambda left, right: (left < right) - (left > right))


@pytest.fixture(scope="module")
def members():
    options = {"functions": [f"{__name__}:register"], "extensions": [sqlite_vec.loadable_path()]}
    with LocalCluster(1, **options) as cluster:
        yield cluster


@pytest.fixture
def create(members, database):
    def create(script):
        options = parse(members.addresses, database)
        with closing(dqlite_dbapi.connect(options)) as connection:
            connection.executescript(script)
        return options

    return create


def query(options, sql):
    with closing(dqlite_dbapi.connect(options)) as connection:
        return connection.execute(sql).fetchall()


@pytest.mark.parametrize("name", SCHEMAS)
def test_a_dump_is_checked_and_restored(create, tmp_path, name):
    origin, path = create(SCHEMAS[name]), tmp_path / "copy.db"
    dump(origin, path, check=True)
    content = path.read_bytes()
    target = parse(origin, database=f"{origin.database}_again")
    loaded = restore(target, path, check=True, overwrite=True, progress=lambda *_: None)
    assert loaded.tables["t"] == len(query(origin, SELECT))
    for sql in (DEFINITIONS, "SELECT * FROM t", "PRAGMA integrity_check"):
        assert query(target, sql) == query(origin, sql)
    assert path.read_bytes() == content
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("name", SCHEMAS)
def test_iterdump_has_all_definitions_and_rows(create, name):
    origin = create(SCHEMAS[name])
    with closing(dqlite_dbapi.connect(origin)) as connection:
        lines = list(connection.iterdump())
    text = "\n".join(lines)
    for _, sql in query(origin, DEFINITIONS):
        assert sql is None or sql in text
    table = "t_content" if name == "full_text" else "t"
    rows = [line for line in lines if line.startswith(f'INSERT INTO "{table}" ')]
    assert len(rows) == len(query(origin, SELECT))


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize("name", ["view", "indexes", "check", "generated", "default", "keyed"])
def test_a_snapshot_has_the_rows_and_the_real_definitions(create, tmp_path, name, is_kept):
    origin = create(SCHEMAS[name])
    with snapshot(origin, path=tmp_path / "copy.db" if is_kept else None) as copy:
        for sql in (SELECT, DEFINITIONS):
            assert copy.execute(sql).fetchall() == query(origin, sql)
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            copy.execute("DELETE FROM t")
        with closing(sqlite3.connect(tmp_path / "backup.db")) as backup:
            copy.connection.backup(backup)
    target = parse(origin, database=f"{origin.database}_again")
    with closing(sqlite3.connect(tmp_path / "backup.db")) as backup:
        restore(target, backup, check=True)
        assert backup.execute("PRAGMA writable_schema").fetchone() == (0,)
    assert query(target, DEFINITIONS) == query(origin, DEFINITIONS)


def test_schema_syntax_of_a_newer_sqlite_raises_only_where_it_is_needed(tmp_path):
    """With syntax that no SQLite has yet."""
    with closing(sqlite3.connect(tmp_path / "future.db", isolation_level=None)) as database:
        database.executescript(
            "CREATE TABLE t (a, b AS (a + 1), c AS (a * 2)); CREATE VIEW v AS SELECT a + 1 FROM t;"
            " CREATE TABLE u (a UNIQUE); INSERT INTO t VALUES (4); INSERT INTO u VALUES (1);"
            " PRAGMA writable_schema = ON; UPDATE sqlite_master"
            " SET sql = replace(replace(sql, '+', '<+>'), 'UNIQUE)', 'UNIQUE) FUTURE')"
        )
    with closing(sqlite3.connect(tmp_path / "future.db", isolation_level=None)) as database:
        schema_stubs.make_readable(database)
        assert database.execute("SELECT a, c FROM t").fetchall() == [(4, 8)]
        for sql in ("SELECT b FROM t", "SELECT * FROM v", "SELECT * FROM u"):
            with pytest.raises(sqlite3.OperationalError, match="needs a newer SQLite"):
                database.execute(sql)
    with closing(sqlite3.connect(tmp_path / "future.db", isolation_level=None)) as database:
        check_integrity(database)
    with pytest.raises(NotSupportedError, match="cannot read the table u"):
        restore("127.0.0.1:1", tmp_path / "future.db")  # before it connects


def test_load_of_a_script_with_member_functions_suggests_the_sql_command(create):
    script = SCHEMAS["own_function"]
    with pytest.raises(DataError, match="dqlite-py sql URL < SCRIPT"):
        load(create(""), script)


def test_dump_check_logs_the_objects_that_it_skips(create, tmp_path, caplog):
    dump(create(SCHEMAS["own_function"] + "; CREATE INDEX j ON t (b)"), tmp_path / "a", check=True)
    assert "collations of t, i (" in caplog.text


@pytest.mark.parametrize("name", ["indexes", "generated", "own_function", "own_collation"])
def test_integrity_check_finds_damage_despite_schema_stubs(create, tmp_path, name):
    """In each page, and in the content of an ordinary index."""
    script = "; CREATE TABLE u (a); CREATE INDEX plain ON u (a); INSERT INTO u VALUES ('needle')"
    dump(create(SCHEMAS[name] + script), tmp_path / "copy.db")
    content = (tmp_path / "copy.db").read_bytes()
    places = [*range(4096, len(content), 4096), content.rindex(b"needle")]
    for place in places:
        (tmp_path / "bad.db").write_bytes(content[:place] + b"\7" + content[place + 1 :])
        with (
            closing(sqlite3.connect(tmp_path / "bad.db", isolation_level=None)) as database,
            pytest.raises((DataError, sqlite3.DatabaseError), match=r"damaged|malformed"),
        ):
            check_integrity(database)


def test_restore_keeps_the_settings_of_a_full_text_table(create, tmp_path):
    origin = create(SCHEMAS["full_text"])
    dump(origin, tmp_path / "copy.db")
    restore(origin, tmp_path / "copy.db", overwrite=True)
    assert query(origin, "SELECT v FROM t_config WHERE k = 'secure-delete'") == [(1,)]
    assert query(origin, "SELECT rowid FROM t WHERE t MATCH 'a9'") == [(5,)]


def test_extension_table_is_dumped_but_not_restored_without_the_extension(create, tmp_path):
    """It is copied with the file; only the extension can read its rows for a restore."""
    origin = create(
        "CREATE VIRTUAL TABLE near USING vec0(v float[2]); INSERT INTO near VALUES (7, '[1, 2]')"
    )
    dump(origin, tmp_path / "copy.db", check=True)
    with closing(dqlite_dbapi.connect(origin)) as connection:
        assert any(line.startswith('INSERT INTO "near_rowids"') for line in connection.iterdump())
    with pytest.raises(NotSupportedError, match=r"near \(vec0\)"):
        restore(origin, tmp_path / "copy.db", overwrite=True)
    assert query(origin, "SELECT rowid, vec_to_json(v) FROM near") == [(7, "[1.000000,2.000000]")]


@pytest.mark.parametrize("name", ["generated", "own_collation"])
def test_point_in_time_restore_handles_generated_columns_and_collations(create, members, name):
    origin = create(SCHEMAS[name])
    rows, url = (
        query(origin, "SELECT * FROM t"),
        f"dqlite://{members.addresses[0]}/{origin.database}",
    )
    words = ["restore", url, "--at", "now", "--check", "--table", "t"]
    done = subprocess.run(
        [sys.executable, "-m", "dqlite_dbapi", *words], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    create(f"DROP TABLE t; {done.stdout}")
    assert query(origin, "SELECT * FROM t") == rows
