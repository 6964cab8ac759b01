"""Copies of a database harm nothing: VACUUM has made it smaller, or it has more than 1 GiB."""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.constants import Request
from dqlite_node import LocalCluster
from tests.support.raw import RawClient

pytestmark = pytest.mark.slow

FILL = """INSERT INTO t(a)
WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
SELECT zeroblob(500) FROM c"""


def test_dump_works_for_a_database_that_spans_the_lock_byte_page(database, build_extension):
    """It is the one at 1 GiB; here at 64 KiB."""
    extension = build_extension("""
        sqlite3_test_control(SQLITE_TESTCTRL_PENDING_BYTE, 1 << 16);
        return SQLITE_OK;
    """)
    with (
        LocalCluster(1, extensions=[extension]) as cluster,
        RawClient(cluster.addresses[0], database) as client,
    ):
        client.execute("CREATE TABLE t (a)")
        client.execute("INSERT INTO t VALUES (zeroblob(100000))")
        copy = client.ask(Request.DUMP, database)
        assert len(copy.files[0][1]) > 100_000


def test_dump_after_vacuum_has_the_reduced_size(raw, connect, database):
    for _ in range(5):
        raw.execute(FILL)
        raw.execute("DELETE FROM t")
        ((before,),) = raw.query("PRAGMA page_count")
        raw.execute("VACUUM")
        ((after,),) = raw.query("PRAGMA page_count")
        assert after < before / 10
        copy = connect().ask(Request.DUMP, database)
        assert len(copy.files[0][1]) == after * 4096
        raw.execute("INSERT INTO t(a) VALUES (1)")
        assert raw.query("PRAGMA integrity_check") == [("ok",)]
