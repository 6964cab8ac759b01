"""Where an archive ends: after a stop, after a lost leadership, and before a requested time."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import Client, ConnectionLost, Error, NodeInfo, Role, connect
from dqlite_node import LocalCluster, Node
from dqlite_node.archive.peer_queries import Peers
from dqlite_node.archive.restore_points import NEWEST, Stamp
from dqlite_node.binding import libdqlite
from dqlite_node.errors import ArchiveError, LogCut
from dqlite_node.local_cluster import reserve_port
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file, restore_member
from tests.node.archive.made_up import follow, restored
from tests.node.archive.test_archive import PATIENT_STOP, begin, insert, last_number, numbers
from tests.node.archive.test_damage import write
from tests.node.archive.test_generations import lead
from tests.support.launchers import running_first

pytestmark = pytest.mark.slow


def test_archive_is_complete_after_all_members_stop_together(folder, tmp_path):
    options = {"archive": folder, "archive_interval": 600, "network_latency_ms": 200}
    with LocalCluster(3, **options, **PATIENT_STOP) as cluster, ThreadPoolExecutor() as pool:
        begin(cluster.addresses)
        insert(cluster.addresses, 30)
        list(pool.map(Node.close, cluster.members))
    done = restore_file(str(folder), "app", tmp_path / "then", Stamp(NEWEST))
    assert len(numbers(tmp_path / "then")) == 30
    assert done.proof == "verified by the members' checksums"


def test_commits_acknowledged_during_a_stop_are_archived(make_node, folder, tmp_path, eventually):
    acknowledged = []

    def work(connection):
        with closing(connection), suppress(Error):
            while True:
                acknowledged.append(connection.execute("INSERT INTO t (b) VALUES (1)").lastrowid)

    with ThreadPoolExecutor() as pool, make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
        pool.submit(work, connect([member.address], "app", autocommit=True, failover="raise"))
        eventually(lambda: acknowledged)
    assert last_number(folder, tmp_path / "then") >= acknowledged[-1]


def test_a_stop_without_the_store_warns(make_node, folder, tmp_path, caplog):
    with make_node(archive=folder, **PATIENT_STOP) as member:
        folder.rename(tmp_path / "away")
        begin([member.address])
    assert "stops before the archive has all commits" in caplog.text


@pytest.fixture
def successor(make_node, folder, tmp_path):
    """The address and directory of a restored member that has yet to take the archive over."""
    with make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
    address, directory = member.address, tmp_path / "new"
    restore_member(str(folder), directory, address, Stamp(NEWEST), continues_archive=True)
    return address, directory


COMMITS_LAST = """
from contextlib import closing
from dqlite_dbapi import connect
from dqlite_node.archive import writer
from dqlite_node.process.server import Server
writer.STOP_TIMEOUT = 30
finish = Server.finish

def commit_and_finish(self):
    with closing({connection}) as connection:
        connection.execute({statement!r})
    finish(self)

Server.finish = commit_and_finish
"""


@pytest.mark.parametrize("is_client", [True, False], ids=["client", "member"])
def test_first_commit_during_the_stop_of_a_restored_cluster_is_archived(
    successor, folder, tmp_path, caplog, is_client
):
    """What members write for themselves is no reason to take the archive over."""
    address, directory = successor
    if is_client:
        connection = f"connect({address!r}, 'app', autocommit=True)"
        statement = "INSERT INTO t (b) VALUES (1)"
    else:
        connection = "self._factory.__self__._catch_up._connect()"
        statement = "CREATE TABLE late (a)"
    launcher = running_first(COMMITS_LAST.format(connection=connection, statement=statement))
    with Node(address, directory, archive=folder, launcher=launcher) as new:
        new.wait_ready()
    assert "stops before the archive" not in caplog.text
    assert len(Archive(str(folder)).generations()) == 1 + is_client
    assert last_number(folder, tmp_path / "then") == is_client


def test_first_commit_of_a_restored_cluster_does_not_wait_for_the_interval(
    successor, folder, tmp_path, eventually
):
    address, directory = successor
    with Node(address, directory, archive=folder, archive_interval=600) as new:
        new.wait_ready()
        with Client([address]) as client:
            eventually(lambda: client.health().members[0].archive_age is not None)  # it has looked
        insert([address], 1)
        eventually(lambda: last_number(folder, tmp_path / "then") == 1)


#: The commit is noticed only after the leadership has ended, as with a slow store.
TOO_LATE = """
from dqlite_node.archive import base_backups, owner, writer
writer.STOP_TIMEOUT = base_backups.STOP_TIMEOUT = 30
owner.Ownership.has_news = False
"""


@pytest.mark.parametrize("has_quorum", [True, False], ids=["quorum", "alone"])
def test_restored_leader_archives_the_first_commit_after_it_has_stepped_down(
    successor, folder, tmp_path, caplog, eventually, has_quorum
):
    """The other voter has no archive, like one that stops before it can take the archive over."""
    address, directory = successor
    options = {"network_latency_ms": 60, "launcher": running_first(TOO_LATE)}
    with (
        reserve_port() as port,
        Node(address, directory, archive=folder, archive_interval=600, **options) as leader,
        Node(f"127.0.0.1:{port.getsockname()[1]}", tmp_path / "other", 2, **options) as other,
        Client([address]) as client,
    ):
        leader.wait_ready()
        eventually(lambda: client.health().members[0].archive_age is not None)  # it has looked
        client.add(other.id, other.address)
        eventually(lambda: client.verify().is_verified, 30)
        insert([address], 1)
        if not has_quorum:
            other.kill()
            eventually(lambda: client.health().leader is None)
        leader.close()
    assert last_number(folder, tmp_path / "then") == 1
    assert "stops before the archive" not in caplog.text


@pytest.mark.parametrize("continues", [True, False], ids=["main line", "branch"])
def test_first_commit_of_a_restored_cluster_is_archived_if_all_members_stop_together(
    make_node, hosts, folder, tmp_path, continues
):
    with make_node(archive=folder, **PATIENT_STOP) as member:
        begin([member.address])
    three = hosts(3)
    place = three.directories[0], three.addresses[0]
    restore_member(str(folder), *place, Stamp(NEWEST), continues_archive=continues)
    apps = three.start(archive=folder, archive_interval=600, launcher=running_first(TOO_LATE))
    insert(three.addresses, 1)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda app: app.close(handover_timeout=1), apps))
    assert last_number(folder if continues else folder / "branch-1", tmp_path / "then") == 1
    assert not (folder / "branch-2").exists()


def test_a_deposed_leader_stores_what_is_committed_on_its_disk(
    log, folder, make_writer, monkeypatch
):
    writer = make_writer()
    lead(writer, monkeypatch, 1)
    log.commit("app", 2)
    files = log.files
    log.commit("app", 3)
    log.close()
    monkeypatch.setattr(libdqlite, "stored_index", lambda: log.index - 1)
    lead(writer, monkeypatch, 0)
    assert restored(Archive(str(folder)), NEWEST) == files


@pytest.mark.parametrize("is_in_time", [True, False])
def test_lagging_member_archives_its_history_before_it_resyncs(
    log, folder, make_writer, monkeypatch, is_in_time
):
    """It has started far behind, so libdqlite does not run."""
    leader, follower, read = make_writer(), make_writer(), Peers.read
    write(log, leader)
    before, archived = log.files, log.index
    log.commit("app", 2)
    log.close()
    follow(follower._checkpointer.base, log)

    def read_late(peers, after, *limits):
        if after >= archived and not is_in_time:
            follower.release_log()
        return read(peers, after, *limits)

    monkeypatch.setattr(Peers, "read", read_late)
    monkeypatch.setattr("dqlite_node.archive.writer.STOP_TIMEOUT", 0)
    follower.begin_flush()
    for _ in range(2):
        lead(follower, monkeypatch, 0)
    assert restored(Archive(str(folder)), NEWEST) == (log.files if is_in_time else before)


def test_restore_past_the_end_gives_the_newest_state_and_warns(log, folder, make_writer, caplog):
    write(log, make_writer())
    for stamp, warns in ((log.stamp, False), (NEWEST, False), (log.stamp + 10**6, True)):
        assert restored(Archive(str(folder)), stamp) == log.files
        assert ("before the requested time" in caplog.text) == warns


@pytest.mark.parametrize(
    ("role", "answer", "timeout", "error"),
    [
        (Role.VOTER, ConnectionLost, 600, ArchiveError),
        (Role.VOTER, ConnectionLost, 0, LogCut),
        (Role.VOTER, LogCut, 600, LogCut),
        (Role.SPARE, ConnectionLost, 600, LogCut),
    ],
)
def test_missing_entries_are_no_gap_while_a_member_that_has_them_may_return(
    log, make_writer, monkeypatch, role, answer, timeout, error
):
    def read_at(*_):
        raise answer("no entries")

    writer = make_writer()
    write(log, writer, 3)
    follow(writer._checkpointer.base, log)
    writer._checkpointer.base.history.discard()
    monkeypatch.setattr("dqlite_node.archive.peer_queries.PEER_TIMEOUT", timeout)
    monkeypatch.setattr(Peers, "_members", lambda _: [NodeInfo(7, "db2:9001", role, False)])
    monkeypatch.setattr(Peers, "_read_at", read_at)
    with pytest.raises(ArchiveError) as failure:
        writer._peers.read(0, 1, 1)
    assert failure.type is error
