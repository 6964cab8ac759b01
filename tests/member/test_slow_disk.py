"""A leader whose disk hangs commits what the others have, and counts again when it works."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT

pytestmark = pytest.mark.slow


def test_leader_counts_towards_the_quorum_again_after_its_disk_has_hung(interposer, database):
    options = {"launcher": interposer.launcher, "kept_log": 1 << 20, **PATIENT}
    with (
        LocalCluster(3, **options) as cluster,
        closing(connect(cluster.addresses, database, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        leader = cluster.leader_index()
        with interposer("hanging log", cluster.members[leader].pid):
            for _ in range(30):  # three times what it keeps in memory
                connection.execute("INSERT INTO t VALUES (randomblob(100000))")
        cluster.kill((leader + 1) % 3)
        connection.execute("INSERT INTO t VALUES (1)")
        left = [each.address for each in cluster.members if each.is_running]
        assert replicas_agree(left, database)
