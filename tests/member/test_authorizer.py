"""Statements that a member refuses or answers by itself, sent without a driver."""

from __future__ import annotations

import pytest

from tests.support.raw import Refused

pytestmark = pytest.mark.sanitizer

NOT_AUTHORIZED, ERROR = 23, 1

REFUSED = [
    "ATTACH 'x' AS y",
    "ATTACH ':memory:' AS y",
    "ATTACH '' || 'x' AS y",
    "PRAGMA hard_heap_limit = 1000000",
    "PRAGMA soft_heap_limit(1000000)",
    "PRAGMA temp_store_directory = '/'",
    "SELECT fts3_tokenizer('simple')",
    "INSERT INTO t(a) SELECT fts3_tokenizer('simple', x'0102030405060708')",
    "SELECT optimize(f) FROM f",
    'WITH x AS (SELECT "Optimize" (f) FROM f) SELECT * FROM x',
    "SELECT load_extension('x')",
]
READ_ONLY = [
    "UPDATE sqlite_schema SET rootpage = 999",
    "DELETE FROM main.sqlite_master",
    "INSERT INTO sqlite_master VALUES ('table', 'q', 'q', 2, 'CREATE TABLE q (a)')",
    "UPDATE sqlite_dbpage SET data = zeroblob(4096) WHERE pgno = 1",
]


@pytest.fixture
def raw(raw):
    raw.execute("CREATE VIRTUAL TABLE f USING fts4(x)")
    raw.execute("INSERT INTO f VALUES ('one')")
    return raw


@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("sql", REFUSED)
def test_forbidden_statement_fails_as_not_authorized(raw, sql, begin):
    if begin:
        raw.execute(begin)
    for run in (raw.execute, raw.query):
        with pytest.raises(Refused) as caught:
            run(sql)
        assert caught.value.code == NOT_AUTHORIZED


@pytest.mark.parametrize("sql", READ_ONLY)
def test_the_schema_and_its_pages_are_read_only(raw, sql):
    raw.execute("PRAGMA writable_schema = ON")
    for run in (raw.execute, raw.query):
        with pytest.raises(Refused) as caught:
            run(sql)
        assert caught.value.code == ERROR


def test_vacuum_into_a_file_is_not_authorized(raw):
    with pytest.raises(Refused) as caught:
        raw.execute("VACUUM INTO 'x'")
    assert caught.value.code == NOT_AUTHORIZED


def test_a_view_does_not_hide_a_refused_function(raw):
    raw.execute("CREATE VIEW v AS SELECT optimize(f) FROM f")
    with pytest.raises(Refused):
        raw.query("SELECT * FROM v")


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("PRAGMA journal_mode = DELETE", [("wal",)]),
        ("pragma main . 'journal_mode' ( 'memory' )", [("wal",)]),
        ("EXPLAIN PRAGMA journal_mode = truncate", [("wal",)]),
        ("PRAGMA synchronous = FULL", [(0,)]),
        ("PRAGMA synchronous(0x2)", [(0,)]),
        ("PRAGMA page_size = 8192", [(4096,)]),
        ("PRAGMA wal_autocheckpoint = 5", [(0,)]),
        ("PRAGMA locking_mode = EXCLUSIVE", [("normal",)]),
        ("PRAGMA read_uncommitted = 1", [(0,)]),
        ("PRAGMA auto_vacuum = 1", [(0,)]),
        ("PRAGMA busy_timeout = 100", [(0,)]),
        ("PRAGMA wal_checkpoint(TRUNCATE)", []),
        ("PRAGMA count_changes = 1", []),
        ("PRAGMA no_such_pragma = 1", []),
    ],
)
def test_pragmas_cannot_change_the_fixed_settings_of_a_member(raw, sql, rows):
    raw.execute(sql)
    assert raw.query(sql) == rows
    raw.execute("INSERT INTO t(a) VALUES ('after')")


def test_a_temporary_database_may_be_attached(raw):
    raw.execute("ATTACH DATABASE '' AS s")
    raw.execute("CREATE TABLE s.t (a)")
    for end in ("COMMIT", "ROLLBACK"):
        for first, second in (("t", "s.t"), ("s.t", "t")):
            raw.execute("BEGIN")
            raw.execute(f"INSERT INTO {first}(a) VALUES (1)")
            raw.execute("SAVEPOINT p")
            raw.execute(f"INSERT INTO {second}(a) SELECT a FROM {first}")
            raw.execute("ROLLBACK TO p")
            raw.execute(f"INSERT INTO {second}(a) VALUES (2)")
            raw.execute(end)
    assert raw.query("SELECT count(*) FROM t UNION ALL SELECT count(*) FROM s.t") == [(3,), (2,)]
    raw.execute("DETACH s")
