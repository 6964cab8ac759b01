"""Values arrive as they are stored, whatever type their column declares."""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.constants import ROWS_DONE, Request
from dqlite_node import LocalCluster
from tests.support.raft import words
from tests.support.raw import RawClient, Refused

pytestmark = pytest.mark.sanitizer

NO_MEMORY, TOO_BIG = 7, 18
INTEGER, TEXT, BLOB, NULL, UNIXTIME, ISO8601, BOOLEAN = 1, 3, 4, 5, 9, 10, 11


def padded(data):
    return data + bytes(-len(data) % 8)


@pytest.mark.parametrize("declared", ["BOOLEAN", "DATE", "DATETIME", "timestamp", "TEXT"])
@pytest.mark.parametrize("value", [None, "true", "", "2020-01-01", 1.5, float("inf"), b"\1", 1])
def test_value_is_returned_as_stored_whatever_the_declared_column_type(raw, declared, value):
    raw.execute(f"CREATE TABLE p (v {declared})")
    raw.execute("INSERT INTO p VALUES (?)", value)
    ((plain, found),) = raw.query("SELECT +v, v FROM p")
    assert found == plain
    assert (plain is None) is (value is None)


@pytest.mark.parametrize("declared", ["DATE", "TEXT"])
def test_a_text_with_nul_arrives_as_bytes(raw, declared):
    raw.execute(f"CREATE TABLE p (v {declared})")
    raw.execute("INSERT INTO p VALUES (CAST(x'610062' AS TEXT))")
    assert raw.query("SELECT v FROM p") == [(b"a\0b",)]


@pytest.mark.parametrize("expression", ["?", "CAST(? AS TEXT)"])
def test_padding_has_nothing_of_an_earlier_answer(raw, expression):
    for size in range(17):
        value = b"\0" + b"v" * size
        raw.query("SELECT ?", "earlier" * 100)
        raw.send(Request.QUERY_SQL, 0, f"SELECT {expression} AS v", (value,))
        row = words(BLOB, len(value)) + padded(value)
        assert raw.read().body == words(1) + padded(b"v") + row + words(ROWS_DONE)


@pytest.mark.parametrize(
    ("declared", "value", "code"),
    [
        ("date", 1, UNIXTIME),
        ("DATETIME", "today", ISO8601),
        ("TIMESTAMP", "", TEXT),
        ("TIMESTAMP", None, NULL),
        ("TIMESTAMP(3)", 1, INTEGER),
        ("Boolean", 1, BOOLEAN),
        ("BOOLEAN", "yes", TEXT),
    ],
)
def test_type_codes_follow_a_schema_that_changed_after_prepare(raw, connect, declared, value, code):
    prepared = raw.ask(Request.PREPARE, 0, "SELECT * FROM t")
    other = connect()
    other.execute(f"DROP TABLE t; CREATE TABLE t (a, b, c {declared})")
    other.execute("INSERT INTO t VALUES (1, 2, ?)", value)
    raw.send(Request.QUERY, 0, prepared[1], ())
    names = padded(b"a") + padded(b"b") + padded(b"c")
    assert raw.read().body.startswith(words(3) + names + words(INTEGER | INTEGER << 4 | code << 8))


@pytest.mark.parametrize("columns", [15, 16, 17, 2000])
def test_each_column_of_a_wide_row_has_its_own_type(raw, columns):
    literals = {
        "NULL": None,
        "-7": -7,
        "0.5": 0.5,
        "'t'": "t",
        "x'01'": b"\1",
        "x''": b"",
        "''": "",
    }
    chosen = (list(literals) * columns)[:columns]
    rows = raw.query(f"SELECT {', '.join(chosen)} FROM json_each(?)", str([0] * 20))
    assert rows == [tuple(map(literals.get, chosen))] * 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "code"),
    [(3_000_000, TOO_BIG), (30_000_000, NO_MEMORY)],
    ids=["realloc_fails", "limit"],
)
def test_a_row_that_gets_no_memory_fails_its_statement(interposer, database, size, code):
    with (
        LocalCluster(1, launcher=interposer.launcher, statement_memory=16 << 20) as cluster,
        RawClient(cluster.addresses[0], database) as client,
        interposer("no memory", 92 << 15),  # the response: 3 MB, rounded up to 32 KiB
    ):
        client.execute("CREATE TABLE t (a)")
        for sql in ("SELECT zeroblob(?), 1", "INSERT INTO t VALUES (1) RETURNING zeroblob(?)"):
            with pytest.raises(Refused) as caught:
                client.query(sql, size)
            assert caught.value.code == code
            assert client.query("SELECT count(*) FROM t") == [(0,)]
