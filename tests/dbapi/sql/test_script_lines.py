"""Scripts are read line by line, and long INSERTs in parts, with the result of the whole text."""

from __future__ import annotations

import random
import re
import sqlite3
from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dqlite_dbapi import DataError
from dqlite_dbapi.loading.script_source import read_script
from dqlite_dbapi.sql import numbered, split_insert
from dqlite_dbapi.sql.script_lines import scan
from tests.support.texts import odd_texts

COMMENT = re.compile("#")
PARTS = [
    *("SELECT 1", "INSERT x", "CREATE TRIGGER", "END", ";", ";\n", "\n", "\r", " "),
    *("'", '"', "`", "[", "]", "--", "/* ", "*/"),
]


@pytest.mark.slow
@settings(max_examples=500)
@given(st.lists(st.sampled_from(PARTS), max_size=30))
def test_scanning_by_line_gives_the_same_statements_as_the_whole_script(parts):
    script = " ".join(parts)
    assert list(scan(script.splitlines(True), COMMENT)) == list(numbered(script))


def test_scanning_cost_is_linear_in_the_script_size(monkeypatch):
    sizes, complete = [], sqlite3.complete_statement
    monkeypatch.setattr(
        sqlite3, "complete_statement", lambda text: sizes.append(len(text)) or complete(text)
    )
    rows = ["(1, 'X11; Linux'),\n", "(2, 'a;\n", ".b;\n", "'), /* c;\n", "*/\n"] * 500
    lines = ["INSERT INTO t VALUES\n", *rows, "(3, ''); /* d\n", "*/\n", "# it's\n", ".tables\n"]
    assert [each.number for each in scan(lines, COMMENT, (".",))] == [1, len(lines)]
    assert sum(sizes) < 3 * len("".join(lines))


def rows_of(path, script):
    read_script(script, path)
    with closing(sqlite3.connect(path)) as loaded, closing(sqlite3.connect(":memory:")) as whole:
        whole.executescript(script)
        return [each.execute("SELECT * FROM t").fetchall() for each in (loaded, whole)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("head", "last", "is_split"),
    [
        ("INSERT INTO t VALUES", "(1, 2)", True),
        ('insert or replace into "main".[t] ("a", b)\nvalues\n', "(1, 2)", True),
        ("INSERT INTO t VALUES", "((SELECT count(*) FROM t), 2)", False),
        ("INSERT INTO t VALUES", "(1, 2) ON CONFLICT DO NOTHING", False),
        ("INSERT INTO t VALUES", "-- (it's\n(1, 2)", False),
    ],
)
def test_a_long_insert_is_split(tmp_path, head, last, is_split):
    chance = random.Random(0)
    others = ["NULL", "-1.5e-3", "x'01'", "replace('a),(', 'a', char(10))"]
    texts = [text.replace("'", "''") for text in odd_texts(4000)]
    rows = "".join(f"('{text}', {chance.choice(others)}),\n" for text in texts)
    statement = f"{head}{rows}{last}"
    assert (len(list(split_insert(statement))) > 1) == is_split
    loaded, whole = rows_of(tmp_path / "t.db", f"CREATE TABLE t (a, b);\n{statement};")
    assert loaded == whole


@pytest.mark.slow
def test_long_insert_with_forward_foreign_keys_is_loaded(tmp_path):
    rows = ",".join(f"({number}, 9999)" for number in range(10_000))
    # Without the type, SQLite does not use the index to look for the children of each row.
    table = "CREATE TABLE t (id INTEGER PRIMARY KEY, boss INTEGER REFERENCES t)"
    table += "; CREATE INDEX i ON t (boss)"
    script = f"PRAGMA foreign_keys = ON; {table}; INSERT INTO t VALUES {rows}"
    loaded, whole = rows_of(tmp_path / "t.db", script)
    assert loaded == whole


def test_non_sql_file_is_refused_without_being_read_to_its_end(tmp_path):
    file = tmp_path / "log.txt"
    file.write_bytes(b"May 1 the disk is full\n" * 50_000 + b"\xff")  # the end is never read
    with pytest.raises(DataError, match="in line 1: May 1"):
        read_script(file, tmp_path / "t.db")


@pytest.mark.parametrize("blank", "\xa0\u200b\u3000", ids=ascii)
def test_unicode_space_in_an_unquoted_name_warns(tmp_path, own_log, blank):
    read_script(f"CREATE TABLE s (\"{blank}a\" DEFAULT '{blank}'); -- {blank}", tmp_path / "s.db")
    assert own_log.messages == []
    read_script(f"\nCREATE TABLE t (\n{blank}id INTEGER,\n{blank}name\n);", tmp_path / "t.db")
    (note,) = own_log.messages
    assert re.match("line 3 has an? .* space", note)
