"""PRAGMAs with which programs give SQLite more memory than a statement may take."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import OperationalError, connect
from dqlite_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.sanitizer]
ROWS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 22000)"
FILLING = f"{ROWS} SELECT x, randomblob(900) AS b FROM n"  # 22 MB
SORT = "SELECT count(*) FROM (SELECT b FROM t ORDER BY b LIMIT -1 OFFSET 1)"
LOWERED = -2000  # KiB


@pytest.fixture(scope="module")
def small():
    with LocalCluster(1, secret="hush" * 8, statement_memory=16 << 20) as cluster:
        with closing(connect(cluster.addresses, "app", **cluster.client_options)) as db:
            db.executescript(f"CREATE TABLE t AS {FILLING}")
        yield cluster


@pytest.fixture
def db(small):
    with closing(connect(small.addresses, "app", autocommit=True, **small.client_options)) as db:
        yield db


@pytest.mark.parametrize(
    "setting",
    [
        "cache_size = 1000000",
        "CACHE_SIZE(-64000)",
        "main.cache_size = '0x7fffffff'",
        '"Main".[cache_size] = +64000.5',
        "default_cache_size = 1000000",
        "cache_spill = 1000000",
        "cache_spill = OFF",
    ],
)
def test_a_large_cache_size_does_not_break_scans_sorts_and_updates(db, setting):
    db.execute(f"PRAGMA {setting}")
    assert db.execute("PRAGMA cache_size").fetchall() == [(LOWERED,)]
    assert db.execute(SORT).fetchall() == [(21999,)]
    db.execute("BEGIN")
    assert db.execute("UPDATE t SET x = -x").rowcount == 22000
    db.execute("ROLLBACK")


@pytest.mark.parametrize("schema", ["temp", '"o""ther"'])
def test_the_cache_size_of_other_schemas_is_lowered_too(db, schema):
    db.execute('ATTACH \'\' AS "o""ther"')
    db.execute(f"PRAGMA {schema}.cache_size = 1000000")
    assert db.execute(f"PRAGMA {schema}.cache_size").fetchall() == [(LOWERED,)]
    db.execute(f"CREATE TABLE {schema}.copy AS SELECT * FROM t")


@pytest.mark.parametrize("size", [0, 500, -1999])
def test_a_cache_size_that_fits_is_kept(db, size):
    db.execute(f"PRAGMA cache_size = {size}")
    assert db.execute("PRAGMA cache_size").fetchall() == [(size,)]


@pytest.mark.parametrize(
    ("value", "sql"), [("Memory", "CREATE INDEX i ON t (b)"), ("2", "VACUUM"), ("'memory'", SORT)]
)
def test_error_names_temp_store_while_that_keeps_sorts_in_memory(db, value, sql):
    db.execute(f"PRAGMA temp_store = {value}")
    with pytest.raises(OperationalError, match="PRAGMA temp_store = MEMORY"):
        db.execute(sql).fetchall()

    db.execute("PRAGMA temp_store = DEFAULT")
    with pytest.raises(OperationalError, match="statement_memory") as caught:
        db.execute("SELECT randomblob(20000000)")
    assert "temp_store" not in str(caught.value)
