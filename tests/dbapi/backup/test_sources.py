"""Dumps and restores take the best copy, and warn about one that lags or differs."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import Client, OperationalError, Role, connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from tests.support.leaders import wait_for_tokens, wait_until_level

pytestmark = pytest.mark.slow


def execute(cluster, script, database="app"):
    with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
        connection.executescript(script)


def copied(options, **arguments):
    with snapshot(options, **arguments) as copy:
        return copy.execute("SELECT v FROM t").fetchone()[0]


def test_a_spare_that_was_a_voter(caplog):
    with LocalCluster(3, network_latency_ms=100) as cluster, Client(cluster.addresses) as client:
        wait_for_tokens(cluster.addresses)
        at = cluster.leader_index()
        leader, voter, spare = (cluster.members[(at + each) % 3] for each in range(3))
        execute(cluster, "CREATE TABLE t AS SELECT 'old' AS v")
        wait_until_level(cluster.addresses)
        client.assign(spare.id, Role.SPARE)
        execute(cluster, "UPDATE t SET v = 'new'")
        options = parse(spare.address, "app")
        assert copied(options, address=voter.address) == "new"
        assert "may lack" not in caplog.text
        assert copied(options, address=spare.address, timeout=2) == "old"
        assert f"from {spare.address} may lack the newest writes" in caplog.text
        leader.kill()
        assert copied(options, timeout=2) == "new"
        assert f"no leader: the copy from {voter.address} may lack" in caplog.text
        assert "is complete until" in caplog.text


def test_a_linearizable_copy_needs_a_majority(patient_cluster, database):
    cluster = patient_cluster
    execute(cluster, "CREATE TABLE t AS SELECT 1 AS v", database)
    options = parse(cluster.addresses, database, consistency="linearizable")
    assert [copied(options, address=each) for each in (*cluster.addresses, None)] == [1] * 4
    leader = cluster.leader_index()
    try:
        for follower in {0, 1, 2} - {leader}:
            cluster.pause(follower)
        for address in (None, cluster.addresses[leader]):
            with pytest.raises(OperationalError, match="needs a quorum"):
                copied(options, address=address, timeout=0.5)
    finally:
        cluster.heal(60)
