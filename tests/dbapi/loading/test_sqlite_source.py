"""Loading SQL text into a cluster, sync and asyncio, on real members."""

from __future__ import annotations

import gzip
import sqlite3
import time
from contextlib import closing

import pytest

import dqlite_dbapi
import dqlite_dbapi.snapshot
from dqlite_dbapi import DataError, InterfaceError
from dqlite_dbapi.loading.script_source import read_script
from tests.support.allocations import allocates_less_than


def test_iterdump_output_is_loaded(copies, target, full):
    full.execute("DELETE FROM plain WHERE a = 0 OR c = 9e999")  # sqlite3 itself cannot dump those
    lines = list(full.iterdump())
    loaded = copies.load(target, lines, check=True)
    assert loaded.tables["counted"] == 20
    with closing(dqlite_dbapi.connect(target)) as connection:
        for query in ("SELECT * FROM keyed", "SELECT * FROM counted", "SELECT * FROM bare"):
            assert connection.execute(query).fetchall() == full.execute(query).fetchall()
        found = connection.execute("SELECT rowid FROM words WHERE words MATCH 'lazy'")
        assert found.fetchall() == [(70,)]
        assert connection.execute("SELECT id FROM boxes WHERE x1 > 2").fetchall() == [(5,)]


def test_check_accepts_an_r_tree_whose_rows_come_in_another_order(copies, target):
    boxes = [(key, key * 37 % 101 / 7, key * 37 % 101 + 1) for key in range(500)]
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        database.execute("CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1)")
        database.executemany("INSERT INTO boxes VALUES (?, ?, ?)", boxes)
        database.commit()
        expected = database.execute("SELECT * FROM boxes").fetchall()
        copies.restore(target, database, check=True, recompute=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        copied = connection.execute("SELECT * FROM boxes").fetchall()
    assert copied != expected
    assert sorted(copied) == sorted(expected)


def test_virtual_table_dump_of_an_older_python_is_loaded(copies, target):
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1)")
        database.execute("INSERT INTO boxes VALUES (5, 1.25, 2.5)")
        (node,) = database.execute("SELECT hex(data) FROM boxes_node").fetchone()
    lines = [
        "CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1);",
        'INSERT INTO "boxes" VALUES(5,1.25,2.5);',
        'CREATE TABLE "boxes_node"(nodeno INTEGER PRIMARY KEY,data);',
        f"INSERT INTO \"boxes_node\" VALUES(1,X'{node}');",
        'CREATE TABLE "boxes_parent"(nodeno INTEGER PRIMARY KEY,parentnode);',
        'CREATE TABLE "boxes_rowid"(rowid INTEGER PRIMARY KEY,nodeno);',
        'INSERT INTO "boxes_rowid" VALUES(5,1);',
    ]
    copies.load(target, ["BEGIN TRANSACTION;", *lines, "COMMIT;"])
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT * FROM boxes").fetchall() == [(5, 1.25, 2.5)]
    with pytest.raises(DataError):  # not what the virtual table made for itself
        copies.load(target, [lines[0], "CREATE TABLE boxes_rowid (a)"], overwrite=True)


@pytest.mark.parametrize("form", ["text", "lines", "lines without ends", "file"])
def test_script_is_accepted_as_text_lines_or_file(copies, target, tmp_path, form):
    script = (
        "-- a comment;\nBEGIN;\nCREATE TABLE t (a);\nINSERT INTO t VALUES ('one;\ntwo');"
        "INSERT INTO t VALUES (2);\nCREATE TRIGGER r AFTER DELETE ON t BEGIN\n"
        "  INSERT INTO t VALUES (3);\nEND;\nCOMMIT;\n"
    )
    path = tmp_path / "script.sql"
    path.write_text(script)
    lines = {"lines": script.splitlines(True), "lines without ends": script.splitlines()}
    forms = {"text": script, "file": path, **lines}
    assert copies.load(target, forms[form]).tables == {"t": 2}
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [("one;\ntwo",), (2,)]


@pytest.mark.parametrize(
    "script", ["CREATE TABLE t (", "SELECT nothing", "ATTACH 'x.db' AS x", "VACUUM INTO 'x.db'"]
)
def test_failing_script_loads_nothing(copies, target, script):
    with pytest.raises(DataError):
        copies.load(target, f"CREATE TABLE a (b); {script};")
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT name FROM sqlite_master").fetchall() == []


@pytest.mark.release
def test_multiline_value_with_semicolons_loads_in_linear_time(target):
    """Four times the lines take four times as long, not sixteen times."""
    seconds = []
    for count in (10_000, 40_000):
        body = "  x += 1;\n" * count
        begun = time.process_time()
        script = f"CREATE TABLE page (body);\nINSERT INTO page VALUES('{body}');\n"
        dqlite_dbapi.snapshot.load(target, script, overwrite=True)
        seconds.append(time.process_time() - begun)
        with closing(dqlite_dbapi.connect(target)) as connection:
            assert connection.execute("SELECT length(body) FROM page").fetchone() == (len(body),)
    assert seconds[1] < 8 * seconds[0] + 0.2


def test_load_accepts_only_the_path_of_an_existing_script(target, tmp_path):
    script, file = tmp_path / "dump.sql", tmp_path / "copy.db"
    script.write_text("CREATE TABLE t (a);\nINSERT INTO t VALUES (1);\n")
    assert dqlite_dbapi.snapshot.load(target, str(script)).rows == 1
    with closing(sqlite3.connect(file)) as database:
        database.execute("CREATE TABLE t (a)")
    with pytest.raises(DataError):
        dqlite_dbapi.snapshot.load(target, file, overwrite=True)
    with pytest.raises(InterfaceError, match="no file"):
        dqlite_dbapi.snapshot.load(target, "copies/dump.sql", overwrite=True)


def test_process_wide_pragmas_in_a_script_are_skipped(target):
    script = "PRAGMA hard_heap_limit = 200000; CREATE TABLE t (a); INSERT INTO t VALUES (1)"
    assert dqlite_dbapi.snapshot.load(target, script).rows == 1
    with closing(sqlite3.connect(":memory:")) as other:
        assert other.execute("SELECT length(zeroblob(1000000) || '')").fetchone()


BEGUN = "BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES (2);"


@pytest.mark.parametrize(
    "script", ["", "PRAGMA foreign_keys = OFF;", BEGUN, f"{BEGUN} ROLLBACK; -- due to errors\n"]
)
def test_incomplete_script_does_not_overwrite_the_target(copies, target, script):
    copies.load(target, "CREATE TABLE t (a); INSERT INTO t VALUES (1);")
    with pytest.raises(DataError):
        copies.load(target, script, overwrite=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize("damage", ["empty", "cut", "zeros inside"])
@pytest.mark.usefixtures("way")
def test_damaged_file_does_not_overwrite_the_target(copies, target, tmp_path, damage):
    copies.load(target, "CREATE TABLE t (a); INSERT INTO t VALUES (1);")
    path = tmp_path / "source.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE t (a)")
        database.executemany("INSERT INTO t VALUES (?)", [("x" * 500,)] * 500)
        database.commit()
    data = path.read_bytes()
    half = len(data) // 2
    damaged = {
        "empty": b"",
        "cut": data[:half],
        "zeros inside": data[:half] + bytes(half // 2) + data[half + half // 2 :],
    }
    path.write_bytes(damaged[damage])
    with pytest.raises(DataError):
        copies.restore(target, path, overwrite=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_unistr_escapes_of_newer_dumps_are_decoded(target):
    script = (
        r"CREATE TABLE t (a); INSERT INTO t VALUES (unistr('tea\000amilk \u00e9 \\ \U0001f600'));"
    )
    dqlite_dbapi.snapshot.load(target, script)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [("tea\nmilk é \\ 😀",)]


@pytest.mark.parametrize("statement", ["VACUUM", "vacuum main", "ANALYZE", "REINDEX"])
def test_script_may_contain_vacuum_analyze_and_reindex(target, statement):
    script = f"CREATE TABLE t (a); INSERT INTO t VALUES (1); {statement};"
    assert dqlite_dbapi.snapshot.load(target, script).rows == 1


def test_output_of_sqlite3_recover_is_loaded(target):
    script = (
        ".dbconfig defensive off\nBEGIN;\nPRAGMA writable_schema = on;\n"
        "PRAGMA foreign_keys = off;\n"
        "PRAGMA encoding = 'UTF-8';\nPRAGMA page_size = '4096';\nPRAGMA auto_vacuum = '0';\n"
        "CREATE TABLE sqlite_sequence(name,seq);\n"
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a);\n"
        "INSERT OR IGNORE INTO 'sqlite_sequence'(_rowid_, 'name', 'seq') VALUES (1, 't', 7);\n"
        "INSERT OR IGNORE INTO 't'('id', 'a') VALUES (5, 'x');\n"
        "PRAGMA writable_schema = off;\nCOMMIT;\n"
    )
    assert dqlite_dbapi.snapshot.load(target, script).tables == {"t": 1}
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("INSERT INTO t (a) VALUES (1)").lastrowid == 8


def test_shell_settings_in_a_script_are_skipped_and_read_is_refused(target):
    """Many scripts begin with some; values may have lines that look the same."""
    value = "a\n.bail on\n# b\n"
    script = (
        f"# it's for sqlite3\n-- It's\n/* new\n */\n.bail on\n\nCREATE TABLE t (a);\n"
        f".mode csv\nINSERT INTO t VALUES ('{value}');\n"
    )
    dqlite_dbapi.snapshot.load(target, script)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(value,)]
    with pytest.raises(dqlite_dbapi.DataError, match=r"in line 2: \.read .* only sqlite3's shell"):
        dqlite_dbapi.snapshot.load(target, ".bail on\n.read other.sql\n", overwrite=True)


SCRIPT = "-- Städte\nCREATE TABLE city (name);\nINSERT INTO city VALUES ('Köln\r\nam Rhein');\n"


@pytest.mark.parametrize(
    ("saved", "named"),
    [
        ("utf-8", None),
        ("utf-8-sig", None),
        ("utf-16", "utf-16"),
        ("utf-32", "utf-32"),
        ("latin-1", "latin-1"),
        ("utf-16-le", "utf-16-le"),
        ("utf-8-sig", "utf-8"),
    ],
)
def test_script_is_read_as_utf8_or_in_the_given_encoding(copies, target, tmp_path, saved, named):
    path = tmp_path / "script.sql"
    path.write_bytes(SCRIPT.encode(saved))
    copies.load(target, path, encoding=named)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT name FROM city").fetchall() == [("Köln\r\nam Rhein",)]


def test_script_with_cr_line_ends_is_loaded(target, tmp_path):
    path = tmp_path / "script.sql"
    path.write_bytes(b"-- words\rCREATE TABLE t (a);\rINSERT INTO t VALUES (1);\r")
    assert dqlite_dbapi.snapshot.load(target, path).rows == 1


@pytest.mark.parametrize(
    ("data", "named"),
    [
        (SCRIPT.encode("latin-1"), "0xe4 at offset 5"),
        (SCRIPT.encode("utf-16-le"), "NUL"),
        (gzip.compress(SCRIPT.encode(), mtime=0), "gunzip"),
        (b"CREATE TABLE t (a);\nINSERT INTO t VALUES ('a\0b');", "NUL character in line 2"),
        (b"name\tage\nAnn\t41\n", "CSV"),
        ("CREATE\xa0TABLE t (a)".encode(), "no-break space"),
        (b"CREATE TABLE `t` (\n  `id` int(11) NOT NULL\n) ENGINE=InnoDB;\n", "MySQL"),
        (b"-- PostgreSQL database dump\n\n\\restrict x1\n\nSET lock_timeout = 0;\n", "PostgreSQL"),
        (b"CREATE TABLE t (a);\nCOPY t (a) FROM stdin;\n1\n", "PostgreSQL"),
        (b"CREATE TABLE t (a);\nINSERT INTO t VALUES ('O\\'Neil');\n", "twice"),
        (b"INSERT INTO book VALUES (1);\n", "dqlite-py sql"),
        (b"<!DOCTYPE html>\n<title>Not found</title>", "web page"),
        (
            b"CREATE TABLE t (a);\n\nINSERT INTO t\nVALUES (1,, 2);\n",
            "line 3: INSERT INTO t VALUES",
        ),
    ],
    ids=[
        "latin-1",
        "utf-16 without a mark",
        "compressed",
        "a NUL",
        "a table",
        "copied",
        "MySQL",
        "PostgreSQL",
        "COPY",
        "a quotation mark",
        "no tables",
        "a page",
        "a mistake",
    ],
)
def test_error_for_an_unreadable_script_names_the_cause(target, tmp_path, data, named):
    path = tmp_path / "script.txt"
    path.write_bytes(data)
    with pytest.raises(DataError) as caught:
        dqlite_dbapi.snapshot.load(target, path)
    assert named in f"{caught.value.message} {caught.value.hint}"


@pytest.mark.slow
def test_one_statement_with_all_rows_takes_little_memory(tmp_path):
    rows = ",".join(f"({n},'name {n}')" for n in range(100_000))
    script = f"CREATE TABLE t (a, b); INSERT INTO t VALUES {rows};"
    with allocates_less_than(6 * len(script)):
        read_script(script, tmp_path / "copy.db")


@pytest.mark.parametrize(
    ("data", "named"),
    [
        (b"CREATE TABLE t (a);", "load"),
        (gzip.compress(b"SQLite format 3\0", mtime=0), "gunzip"),
        (bytes(range(256)) * 16, "encrypted"),
    ],
)
def test_restore_of_a_non_database_file_hints_at_its_format(target, tmp_path, data, named):
    path = tmp_path / "copy.db"
    path.write_bytes(data)
    with pytest.raises(DataError) as caught:
        dqlite_dbapi.snapshot.restore(target, path)
    assert named in f"{caught.value.hint}"


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_crashed_source_is_restored_without_changing_its_files(target, tmp_path, mode):
    """With a journal or a write-ahead log that only SQLite itself can apply, by writing."""
    path, crashed = tmp_path / "app.db", tmp_path / "crashed"
    crashed.mkdir()
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute(f"PRAGMA journal_mode = {mode}")
        database.execute("CREATE TABLE t (a)")
        database.executemany("INSERT INTO t VALUES (?)", [("x" * 1000,)] * 20)
        database.execute("PRAGMA cache_size = 1")
        database.execute("BEGIN")
        database.execute("UPDATE t SET a = upper(a)")
        for file in tmp_path.glob("app.db*"):
            if not file.name.endswith("-shm"):
                (crashed / file.name).write_bytes(file.read_bytes())
        database.execute("ROLLBACK")
    before = {file: file.read_bytes() for file in crashed.iterdir()}
    assert dqlite_dbapi.snapshot.restore(target, crashed / "app.db", check=True).rows == 20
    assert {file: file.read_bytes() for file in before} == before
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT DISTINCT a FROM t").fetchall() == [("x" * 1000,)]
