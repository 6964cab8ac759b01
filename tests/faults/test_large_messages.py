"""Rows and copies of more than 2 GiB, which need some GB of memory and a minute."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import DataError, connect
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster

MB = 1_000_000
PARTS = 2300


@pytest.mark.timeout(600)
def test_row_over_2_gib_is_refused_but_a_dump_of_that_size_works(tmp_path):
    with (
        LocalCluster(1, restart=0) as cluster,
        closing(connect(cluster.addresses, "app", autocommit=True, timeout=120)) as connection,
    ):
        with pytest.raises(DataError, match="2 GiB"):
            connection.execute("SELECT " + ", ".join([f"zeroblob({900 * MB})"] * 3))
        connection.execute("CREATE TABLE t (b)")
        for _ in range(PARTS // 50):
            connection.execute(
                "INSERT INTO t SELECT randomblob(?) FROM json_each(?)",
                (MB, str(list(range(50)))),
            )
        copy = tmp_path / "copy.db"
        dump(cluster.addresses, copy, database="app", timeout=300)
        assert copy.stat().st_size > PARTS * MB
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (PARTS,)
