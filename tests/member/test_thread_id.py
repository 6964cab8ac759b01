"""libdqlite's trace costs no system calls."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import LocalCluster

pytestmark = pytest.mark.slow

COMMITS = 200


def test_ids_are_not_fetched_from_the_kernel_for_each_commit(interposer, tmp_path):
    counter = tmp_path / "counter"
    with (
        interposer("counted ids", counter),
        LocalCluster(1, launcher=interposer.launcher) as cluster,
        closing(connect(cluster.addresses, autocommit=True)) as db,
    ):
        db.execute("CREATE TABLE t (a)")
        for number in range(COMMITS):
            db.execute("INSERT INTO t VALUES (?)", (number,))
    assert 0 < counter.stat().st_size < COMMITS
