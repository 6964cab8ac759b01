"""Damage in the files of one running member changes no restore and no dump of the cluster."""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Client, OperationalError, Options, connect
from dqlite_dbapi.backup import base_files
from dqlite_dbapi.backup import dump as dump_module
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.reader import RemoteFiles
from dqlite_node.data.log.segments import open_segments
from dqlite_node.errors import FileDamaged
from dqlite_node.restore.history_reader import MemberHistory
from dqlite_node.restore.restore import open_histories, periods, restore_file
from tests.support.leaders import wait_until_level
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def execute(cluster, *statements):
    with closing(connect(cluster.addresses, "app", autocommit=True, timeout=30)) as connection:
        cursor = [connection.execute(each) for each in statements][-1]
        return cursor.fetchall() if cursor.description else None


@pytest.fixture
def cluster():
    """Three members with 30 rows, of which their bases have some."""
    with LocalCluster(3, kept_log=1 << 20, min_free=0, network_latency_ms=200) as cluster:
        insert = "INSERT INTO t VALUES (randomblob(100000))"
        execute(cluster, "CREATE TABLE t (b)", *[insert] * 30)
        for member in cluster.members:
            wait_until(
                lambda member=member: "app" in Base(member.data_dir).checkpoint.databases, 30
            )
        yield cluster


def followers(cluster):
    with Client(cluster.addresses) as client:
        return [each for each in cluster.members if each.address != client.leader()]


def spoil(paths, old, new):
    """Change some bytes in the file that has them; return whether one has."""
    for path in paths:
        if (at := path.read_bytes().find(old)) >= 0:
            with path.open("r+b", 0) as file:
                return os.pwrite(file.fileno(), new, at)
    return 0


def count(path):
    with closing(sqlite3.connect(path)) as database:
        return database.execute("SELECT count(*) FROM t").fetchone()[0]


def test_restore_and_dump_avoid_followers_with_damaged_logs(cluster, tmp_path, monkeypatch):
    # This fills a segment, so the orders come at the beginning of one, which stays open.
    execute(cluster, "CREATE TABLE filler AS SELECT randomblob(300000)")
    wait_until_level(cluster.addresses)
    execute(cluster, *(f"INSERT INTO t VALUES ('order {each}.')" for each in range(8, 13)))
    moment = time.time()
    hit = followers(cluster)
    for each in (member.data_dir for member in hit):
        wait_until(lambda each=each: spoil(open_segments(each), b"order 10.", b"order 11."))
    restore_file(Options(addresses=tuple(cluster.addresses)), "app", tmp_path / "then.db", moment)
    assert count(tmp_path / "then.db") == 35
    with Client(cluster.addresses) as client, pytest.raises(FileDamaged, match=r"file open-\d+ is"):
        MemberHistory(RemoteFiles(client, hit[0].address)).check()

    monkeypatch.setattr(dump_module, "_LARGE", 0)
    monkeypatch.setattr(base_files, "_MAX_POLLS", 10)
    with pytest.raises(OperationalError, match=r"file open-\d+ is damaged"):
        dump(cluster.addresses, tmp_path / "one.db", database="app", address=hit[0].address)
    dump(cluster.addresses, tmp_path / "now.db", database="app")
    assert count(tmp_path / "now.db") == 35


@pytest.mark.release
@pytest.mark.parametrize("is_running", [False, True])
def test_member_with_a_damaged_checkpoint_record_resyncs(cluster, is_running):
    member = followers(cluster)[0]
    identity, path = member.id, member.data_dir / "base" / "mark"
    if not is_running:
        member.stop()
    assert spoil([path], b'"app"', b'"apq"')
    if not is_running:
        member.start()

    def is_mended():
        with suppress(FileNotFoundError):  # while the copy takes the place of the old files
            return b'"app"' in path.read_bytes()

    wait_until(is_mended, 60)
    member.wait_ready(60)
    cluster.heal(60)
    assert member.id == identity
    with Client(cluster.addresses) as client:
        client.transfer(identity)
    assert execute(cluster, "SELECT count(*) FROM t") == [(30,)]


def test_history_of_a_cluster_is_the_longest_that_a_member_has(cluster):
    options = Options(addresses=tuple(cluster.addresses))
    (before,) = periods(options)
    for member in followers(cluster):  # like new members, they lack the beginning
        history = member.data_dir / "history"
        wait_until(lambda history=history: any(history.glob("*.log")), 60)
        for path in [*history.glob("*.before"), *history.glob("*.log")]:
            path.unlink()

    with open_histories(options) as histories:
        assert sum(each.first_at() > before.first for each in histories) == 2
    assert periods(options)[0].first == before.first
