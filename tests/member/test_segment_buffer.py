"""A follower's work grows with its backlog, and not with the square of it."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from tests.support.logins import OLD
from tests.support.processes import page_faults

pytestmark = pytest.mark.slow

COMMITS = 1500


def test_follower_stores_a_backlog_without_copying_its_buffer_for_each_commit():
    """Over TLS it reads hundreds of messages at once; so patient a leader sends each by itself."""
    with (
        LocalCluster(3, secret=OLD, network_latency_ms=1000) as cluster,
        closing(connect(cluster.addresses, "app", secret=OLD, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        behind, other = {0, 1, 2} - {cluster.leader_index()}
        cluster.pause(behind)
        before = page_faults(cluster.members[behind].pid)
        for number in range(COMMITS):
            connection.execute("INSERT INTO t VALUES (?)", [number])
        cluster.resume(behind)
        cluster.kill(other)
        connection.execute("INSERT INTO t VALUES ('needs the follower')")
        # It needs 3 for each commit, and over 200 if each append copies the buffer.
        assert page_faults(cluster.members[behind].pid) - before < 60 * COMMITS
