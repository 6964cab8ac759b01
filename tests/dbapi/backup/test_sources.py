"""Dumps and restores take the best copy, and warn about one that lags or differs."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing

import pytest

from dqlite_dbapi import Client, OperationalError, Role, connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from dqlite_node.archive.restore import restore_file
from dqlite_node.data.base import Base
from dqlite_node.data.directory import read_cluster, read_identity
from tests.support.forgery import forge
from tests.support.launchers import with_constants
from tests.support.leaders import wait_for_tokens, wait_until_level
from tests.support.pools import wait_until

pytestmark = pytest.mark.slow


def execute(cluster, script, database="app"):
    with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
        connection.executescript(script)


def write_until_checkpoint(cluster, member):
    """A member's files only get the closed segments of its log, and writes close those."""

    def has_filler():
        if Base(member.data_dir).size > 400_000:
            return True
        execute(cluster, "UPDATE filler SET b = randomblob(400000) WHERE rowid = 1")
        return False

    wait_until(has_filler, 60, pause=0.2)


def copied(options, **arguments):
    with snapshot(options, **arguments) as copy:
        return copy.execute("SELECT v FROM t").fetchone()[0]


def restored(source, folder):
    restore_file(source, "app", folder / "restored.db", time.time())
    with closing(sqlite3.connect(folder / "restored.db")) as copy:
        return copy.execute("SELECT v FROM t").fetchone()[0]


def test_copies_that_differ(caplog, tmp_path):
    with LocalCluster(3, kept_log=1 << 20, network_latency_ms=200) as cluster:
        execute(cluster, "CREATE TABLE t AS SELECT 'right' AS v; CREATE TABLE filler (b)")
        execute(cluster, "INSERT INTO filler VALUES (zeroblob(400000));" * 4)
        at = cluster.leader_index()
        leader, forged, away = (cluster.members[(at + each) % 3] for each in range(3))
        write_until_checkpoint(cluster, forged)
        forged.kill()
        forge(forged.data_dir, b"right", b"wrong")
        execute(cluster, "CREATE TABLE later (a)")  # so the forged member cannot win an election
        away.kill()
        forged.start()
        options = parse(cluster.addresses, "app")
        assert (copied(options), restored(options, tmp_path)) == ("right", "right")

        wait_until(lambda: all("differ" in each.trouble for each in (leader, forged)), 60)
        caplog.clear()
        assert (copied(options), restored(options, tmp_path)) == ("right", "right")
        assert caplog.text.count(f"the copy at {leader.address} differs") == 2
        assert copied(options, address=forged.address) == "wrong"
        assert f"the copy at {forged.address} differs" in caplog.text
        forged.kill()
        assert restored(str(forged.data_dir), tmp_path) == "wrong"
        assert f"the copy at {forged.data_dir} differs" in caplog.text


def test_a_suspect_that_leads_is_not_the_source(tmp_path):
    """It can win an election, and lead until it has handed over. Here it never does."""
    launcher = with_constants({"cluster.verifier.MAX_REFUSAL": 0})
    with (
        LocalCluster(2, kept_log=1 << 20, launcher=launcher) as cluster,
        Client(cluster.addresses, timeout=60) as client,
    ):
        execute(cluster, "CREATE TABLE t AS SELECT 'right' AS v; CREATE TABLE filler (b)")
        execute(cluster, "INSERT INTO filler VALUES (zeroblob(400000));" * 4)
        forged = cluster.members[1]
        write_until_checkpoint(cluster, forged)
        wait_until(lambda: len(read_cluster(forged.data_dir)) > 1)
        forged.kill()
        forge(forged.data_dir, b"right", b"wrong")
        forged.start()
        wait_until(lambda: client.profile(forged.address).is_suspect, 60)
        if client.leader() != forged.address:
            client.transfer(forged.id)
        options = parse(cluster.addresses, "app")
        assert (copied(options), restored(options, tmp_path)) == ("right", "right")


def test_a_spare_that_was_a_voter(caplog, tmp_path):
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
        wait_until(lambda: read_identity(spare.data_dir).role == Role.SPARE, 30)
        assert restored(str(spare.data_dir), tmp_path) == "old"
        assert "belongs to a spare" in caplog.text
        assert "before the requested time" in caplog.text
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
