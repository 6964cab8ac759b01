"""Rows and names that are longer than a page of memory."""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]

TOO_BIG = 18
ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 12)"


@pytest.mark.parametrize("columns", [17, 33, 200, 2000])
def test_wide_row_near_a_chunk_boundary_arrives_complete(connect, columns):
    named = ", ".join(map(str, range(1, columns)))
    client = connect()
    for page in (32 << 10, 120 << 10, 128 << 10):
        for gap in range(0, 56, 8):
            size = max(page - 24 * columns - gap, 0)
            rows = client.query(f"{ROWS} SELECT zeroblob({size}), {named} FROM c")
            assert [len(row) for row in rows] == [columns] * 12


def test_long_column_names_work_up_to_a_limit_and_then_fail_as_too_big(raw):
    long = "x" * 5000
    assert raw.query(f"SELECT '{long}'") == [(long,)]
    for sql in ("SELECT '{}'", "INSERT INTO t(a) VALUES (1) RETURNING '{}'"):
        with pytest.raises(Refused) as caught:
            raw.query(sql.format("x" * 40_000))
        assert caught.value.code == TOO_BIG


def test_cached_query_fails_once_added_columns_make_its_names_too_long(raw, connect):
    other = connect()
    assert raw.query("SELECT * FROM t") == [(1, "x")]
    for number in range(40):
        other.execute(f"ALTER TABLE t ADD c{number}{'x' * 900}")
    with pytest.raises(Refused) as caught:
        raw.query("SELECT * FROM t")
    assert caught.value.code == TOO_BIG


def test_replica_read_returns_all_rows_after_a_large_row_resized_the_buffer(raw, database):
    """Its rows are one part of up to 1 MiB, and the large row has changed the buffer."""
    large = "SELECT zeroblob(20000) FROM generate UNION ALL SELECT zeroblob(20000)"
    raw.execute("CREATE TABLE generate (a)")
    raw.execute("INSERT INTO generate VALUES (1), (2), (3)")
    raw.query("SELECT zeroblob(50000)")
    assert len(raw.read_copy(database, large)) == 4


def test_exec_many_truncates_a_long_error_so_that_its_counts_fit(raw):
    """So the answer needs no memory that could be missing."""
    text = "x" * 100_000
    raw.execute(f"CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(FAIL, '{text}'); END")
    progress = raw.execute_many(1, "INSERT INTO t (a) VALUES (?)", 1)
    assert (progress.done, progress.changed) == (0, 0)
    assert 100 < len(progress.failure.message) < 1024


def test_read_whose_error_text_needs_too_much_memory_fails_cleanly(interposer, database):
    long_error = "SELECT json_extract('{}', printf('%.*c', 70000000, 'x'))"
    with (
        LocalCluster(1, launcher=interposer.launcher) as cluster,
        RawClient(cluster.addresses[0], database) as client,
        interposer("no memory", 128 << 20),
    ):
        client.execute("CREATE TABLE t (a)")
        with pytest.raises(Refused, match="out of memory"):
            client.read_copy(database, long_error, kind=Request.LONG_READ)
        assert client.query("SELECT count(*) FROM t") == [(0,)]


def test_a_message_of_several_megabytes_arrives(raw):
    assert raw.query("SELECT zeroblob(3000000), 1") == [(bytes(3_000_000), 1)]
    assert raw.query("SELECT printf('%.2000000c', 'x')") == [("x" * 2_000_000,)]
