"""Statements that would crash or lock a member that runs them as libdqlite does."""

from __future__ import annotations

import pytest

from tests.support.raw import Refused

UNIQUE, RANGE = 1555, 25


def test_exec_request_runs_a_statement_and_discards_its_result_rows(raw):
    for begin in ("", "BEGIN"):
        if begin:
            raw.execute(begin)
        result = raw.execute("INSERT INTO t(a) VALUES ('y'), ('z') RETURNING id")
        assert result.rows_affected == 2
        raw.execute("SELECT * FROM t")
    raw.execute("COMMIT")
    assert raw.query("SELECT count(*) FROM t") == [(5,)]


@pytest.mark.parametrize(
    ("sql", "code"),
    [
        ("INSERT OR FAIL INTO t VALUES (2, 2), (1, 1), (3, 3)", UNIQUE),
        ("INSERT OR FAIL INTO t VALUES (2, 2), (1, 1) RETURNING id", UNIQUE),
        ("INSERT INTO u VALUES (1), (1)", 2067),
        ("INSERT INTO t(a) VALUES ('fine'), ('bad')", 1811),
    ],
)
def test_a_statement_that_fails_keeps_no_rows(raw, connect, sql, code):
    """FAIL would keep them, in a statement, in a table's definition and in a trigger."""
    raw.execute("CREATE TABLE u (a UNIQUE ON CONFLICT FAIL)")
    raw.execute(
        "CREATE TRIGGER r AFTER INSERT ON t WHEN new.a = 'bad' BEGIN SELECT RAISE(FAIL, 'no'); END"
    )
    for run in (raw.execute, raw.query):
        with pytest.raises(Refused) as caught:
            run(sql)
        assert caught.value.code == code
    counts = "SELECT count(*) FROM t UNION ALL SELECT count(*) FROM u"
    assert connect().query(counts) == [(1,), (0,)]


def test_a_statement_that_fails_keeps_no_rows_of_a_virtual_table(raw, connect):
    """Compiled first on its connection, it also asks for the page size, as a PRAGMA does."""
    raw.execute("CREATE VIRTUAL TABLE f USING fts4(x)")
    other = connect()
    with pytest.raises(Refused):
        other.execute("INSERT OR FAIL INTO f(docid, x) VALUES (1, 'one'), (1, 'two')")
    other.execute("INSERT INTO t(a) VALUES ('next')")
    assert raw.query("SELECT count(*) FROM f") == [(0,)]


def test_missing_parameters_are_an_error(raw):
    for run, sql in ((raw.execute, "INSERT INTO t(a) VALUES (?)"), (raw.query, "SELECT ?, ?")):
        with pytest.raises(Refused) as caught:
            run(sql, *(1,) * (sql.count("?") - 1))
        assert caught.value.code == RANGE
    assert raw.query("SELECT count(*) FROM t") == [(1,)]


def test_error_after_the_first_row_keeps_its_code_and_message(raw):
    raw.execute("INSERT INTO t VALUES (2, -9223372036854775808)")
    with pytest.raises(Refused) as caught:
        raw.query("SELECT id, abs(a) FROM t ORDER BY id")
    assert (caught.value.code, caught.value.text) == (1, "integer overflow")


@pytest.mark.parametrize("size", [300, 1000, 1001])
def test_long_error_message_is_truncated_only_at_a_character_boundary(raw, size):
    text = "x" * (size % 2) + "\u00e9" * size
    raw.execute(f"CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(ABORT, '{text}'); END")
    with pytest.raises(Refused) as caught:
        raw.execute("INSERT INTO t(a) VALUES (1)")
    assert text.startswith(caught.value.text)
    assert len(caught.value.text) >= min(size, 500)


def test_cached_statement_follows_schema_changes(raw, connect):
    other, sql = connect(), "SELECT * FROM t WHERE id = 1"
    for _ in range(3):
        assert other.query(sql) == [(1, "x")]
    raw.execute("ALTER TABLE t ADD COLUMN b DEFAULT 7")
    for _ in range(3):
        assert other.query(sql) == [(1, "x", 7)]
    raw.execute("DROP TABLE t")
    with pytest.raises(Refused):
        other.query(sql)


def test_explain_works_after_another_connection_changes_the_schema(raw, connect):
    """It names tables of the schema that the connection has forgotten meanwhile."""
    other = connect()
    for number in range(5):
        assert raw.query("EXPLAIN DELETE FROM t WHERE id = 1")
        other.execute(f"CREATE INDEX i{number} ON t (a, id)")
        raw.query("SELECT * FROM t")


@pytest.mark.parametrize("begin", ["", "BEGIN; ", "BEGIN IMMEDIATE; "])
def test_trigger_that_writes_a_full_text_table_works_after_a_schema_change(connect, begin):
    """SQLite itself answers "no such table: parent"."""
    migrating, pooled = connect(), connect()
    migrating.execute("""
        CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE);
        CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE);
        CREATE VIRTUAL TABLE words USING fts5 (body);
        CREATE TRIGGER gone AFTER DELETE ON parent
            BEGIN DELETE FROM words WHERE rowid = old.id; END;
        INSERT INTO parent VALUES (1, 'one');
    """)
    pooled.execute("PRAGMA foreign_keys = ON")
    assert pooled.query("SELECT id FROM parent") == [(1,)]
    migrating.execute("CREATE TABLE added (a)")
    pooled.execute(f"{begin}DELETE FROM parent WHERE name = 'one'")
    assert pooled.query("SELECT id FROM parent") == []


def test_full_text_search_finds_a_new_row_before_and_after_its_commit(raw):
    """FTS5 writes its index when it is asked for it; only a transaction that writes may do so."""
    raw.execute("CREATE VIRTUAL TABLE f USING fts5(x)")
    raw.execute("BEGIN")
    raw.execute("INSERT INTO f VALUES ('one')")
    assert raw.query("SELECT * FROM f('one')") == [("one",)]
    raw.execute("COMMIT")
    assert raw.query("SELECT * FROM f('one')") == [("one",)]
