"""A table is skipped only if none of its rows can have changed."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from dqlite_node.undo import changes

ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
SCHEMA = f"""
CREATE TABLE a (id INTEGER PRIMARY KEY, v);
CREATE TABLE b (id INTEGER PRIMARY KEY, v);
CREATE TABLE keyed (id PRIMARY KEY, v) WITHOUT ROWID;
CREATE TABLE dbstat (v);
{ROWS} INSERT INTO a SELECT i, printf('%.9000c', 'x') FROM n;
{ROWS} INSERT INTO keyed SELECT i, printf('%.9000c', 'x') FROM n;
INSERT INTO b VALUES (1, 'b');
"""
#: SQLite overwrites a value of the same size in place, so only an overflow page changes.
LAST_CHARACTER = "SET v = substr(v, 2) || 'y' WHERE id = 150"
SWAP_ROOTS = """
PRAGMA writable_schema = ON;
UPDATE sqlite_master SET rootpage = 5 - rootpage WHERE name IN ('a', 'b');
"""


class WithoutDbstat(sqlite3.Connection):
    def execute(self, sql, *values):
        return super().execute(sql.replace("USING dbstat", "USING missing"), *values)


@pytest.mark.slow
@pytest.mark.parametrize("has_dbstat", [True, False])
@pytest.mark.parametrize(
    ("mistake", "expected"),
    [
        (f"UPDATE a {LAST_CHARACTER}", {"a": {"updated": 1}}),
        (f"UPDATE keyed {LAST_CHARACTER}", {"keyed": {"updated": 1}}),
        ("INSERT INTO dbstat VALUES (zeroblob(50000))", {"dbstat": {"inserted": 1}}),
        ("DELETE FROM keyed; VACUUM", {"keyed": {"deleted": 300}}),
        (SWAP_ROOTS, {"a": {"updated": 1, "deleted": 299}, "b": {"updated": 1, "inserted": 299}}),
    ],
    ids=["overflow page", "without rowid", "larger file", "smaller file", "moved roots"],
)
def test_each_changed_table_is_found(tmp_path, monkeypatch, mistake, expected, has_dbstat):
    before, after = tmp_path / "before", tmp_path / "after"
    connect = sqlite3.connect
    with closing(connect(after)) as file:
        file.executescript(SCHEMA)
        before.write_bytes(after.read_bytes())
        file.executescript(mistake)

    if not has_dbstat:
        monkeypatch.setattr(
            sqlite3, "connect", lambda *args, **kw: connect(*args, **kw, factory=WithoutDbstat)
        )
    with changes.compare(before, after, lambda *_: None) as found:
        assert {name: table.counts for name, table in found.tables.items()} == expected
