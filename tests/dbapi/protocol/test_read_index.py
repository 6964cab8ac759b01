"""Dumps and restores from a new leader, which has yet to apply its predecessor's last commit."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing

import pytest

from dqlite_dbapi import Client, NoLeader, connect
from dqlite_dbapi.backup.source_member import Sources
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol import member_queries
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.restore import restore_file
from tests.support.leaders import change_leader, wait_for_tokens, wait_until_level
from tests.support.plain import beside_plain

pytestmark = pytest.mark.slow

#: The ways to copy a database to a file.
WAYS = ("dump", "dump of the leader", "dump of a follower", "restore")


@pytest.fixture
def three(interposer):
    """A cluster whose leader stays for 15 s without a quorum."""
    with LocalCluster(3, launcher=interposer.launcher, network_latency_ms=1000) as cluster:
        wait_for_tokens(cluster.addresses)
        write(cluster, "CREATE TABLE t (a)")
        yield cluster


def write(cluster, sql):
    with closing(connect(cluster.addresses, "app", autocommit=True, timeout=60)) as connection:
        connection.execute(sql)


def copied_values(way, cluster, path, timeout):
    leader = cluster.wait_leader()
    options = parse([leader], database="app", timeout=timeout)
    if way == "restore":
        restore_file(options, "app", path, time.time())
    else:
        address = {"dump of the leader": leader, "dump of a follower": cluster.addresses[0]}.get(
            way
        )
        dump(options, path, address=address, timeout=timeout)

    with closing(sqlite3.connect(path)) as copy:
        return [value for (value,) in copy.execute("SELECT a FROM t")]


def test_copies_have_the_last_commit_of_the_previous_leader(
    three, interposer, tmp_path, monkeypatch, caplog
):
    # A member that is named has only two seconds to catch up, which a busy machine may exceed.
    monkeypatch.setattr("dqlite_dbapi.backup.dump.Sources", lambda *given: Sources(*given[:3], 30))
    # The first member is the preferred source. It must not lead, or it would have all commits.
    leaders = three.addresses[1:]
    change_leader(leaders)
    for way in WAYS:
        write(three, f"INSERT INTO t VALUES ('{way}')")
        with interposer("slow log", 500):
            change_leader(leaders)
            assert way in copied_values(way, three, tmp_path / way, 60)
    assert "no majority" not in caplog.text


@pytest.mark.parametrize("way", ["dump", "restore"])
def test_copies_ask_the_successor_of_a_replaced_leader(way, three, tmp_path, monkeypatch, caplog):
    asked = []

    def replace_first_leader(leader):
        asked.append(leader.address)
        if len(asked) == 1:
            change_leader(three.addresses)
        yield from ()
        return False

    write(three, "INSERT INTO t VALUES ('last')")
    monkeypatch.setattr(member_queries, "is_up_to_date", replace_first_leader)
    assert copied_values(way, three, tmp_path / way, 60) == ["last"]
    assert asked[0] != asked[-1] == three.wait_leader()
    assert "no majority" not in caplog.text


def test_restore_warns_while_a_plain_member_leads(tmp_path, caplog):
    with beside_plain(3) as cluster, Client(cluster.addresses) as client:
        write(cluster, "CREATE TABLE t AS SELECT 'earlier' AS a")
        wait_until_level(cluster.addresses[:2])
        plain = cluster.members[-1]
        client.transfer(plain.id)
        assert copied_values("restore", cluster, tmp_path / "restored", 60) == ["earlier"]
    assert f"the leader {plain.address} is a plain libdqlite member" in caplog.text


def test_copies_need_consent_if_the_new_leader_cannot_commit(three, interposer, tmp_path, caplog):
    at = three.leader_index()
    old, new, away = (three.members[(at + each) % 3] for each in range(3))
    away.kill()
    write(three, "INSERT INTO t VALUES ('earlier')")
    write(three, "INSERT INTO t VALUES ('last')")

    # The old leader votes, but stores no entry.
    with interposer("hanging log", old.pid), Client([old.address, new.address]) as client:
        client.transfer(new.id)
        doubt = f"no majority has confirmed the leader {new.address}"
        with pytest.raises(NoLeader, match="could lack confirmed writes"):
            copied_values("dump", three, tmp_path / "dump", 5)
        with pytest.raises(ArchiveError, match=f"{doubt}.*--no-verify"):
            copied_values("restore", three, tmp_path / "restored", 5)
        assert "earlier" in copied_values("dump of the leader", three, tmp_path / "rescued", 5)
        assert doubt in caplog.text
