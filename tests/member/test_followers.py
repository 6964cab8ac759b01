"""What a leader knows about another member stays with that one when the list changes."""

from __future__ import annotations

import logging
from contextlib import closing

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.protocol.member_queries import HOLD
from dqlite_node import LocalCluster
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT

pytestmark = pytest.mark.slow


@pytest.mark.release
def test_log_is_kept_for_a_lagging_member_after_another_member_is_removed(database, caplog):
    """It catches up without a copy, although it has missed five times `kept_log`."""
    caplog.set_level(logging.INFO, "dqlite_node")
    with (
        LocalCluster(4, kept_log=1 << 20, **PATIENT) as cluster,
        Client(cluster.addresses) as client,
        closing(connect(cluster.addresses, database, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        leader = cluster.leader_index()
        first, second, last = (each for each in range(4) if each != leader)
        client.read_file(cluster.addresses[leader], HOLD, last + 1, last + 2, bytes)
        assert replicas_agree(cluster.addresses, database)
        cluster.pause(last)
        client.remove(first + 1)
        for _ in range(50):
            connection.execute("INSERT INTO t VALUES (randomblob(100000))")
        caplog.clear()
        cluster.resume(last)
        left = [cluster.addresses[each] for each in (leader, second, last)]
        assert replicas_agree(left, database)
        assert "cop" not in caplog.text
