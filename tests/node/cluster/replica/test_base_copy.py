"""A member that lacks more of the log than there is copies the files of another one."""

from __future__ import annotations

import errno
import logging
import shutil
import struct
import threading
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlencode

import pytest

from dqlite_dbapi import Client, Role, connect
from dqlite_dbapi.snapshot import dump
from dqlite_node import ClusterError, LocalCluster, Node
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.base_copy import BaseCopy, lacks_log
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.data.offline import install_copy as exchange_module
from dqlite_node.data.offline.install_copy import finish_install, install_copy
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.data.overwrite_detection import open_for_changes
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status
from dqlite_node.local_cluster import reserve_port
from dqlite_node.settings import Settings
from tests.faults.replicas import replicas_agree
from tests.support.killed import killed_at
from tests.support.launchers import running_first
from tests.support.leaders import wait_until_level
from tests.support.syncs import syncs

pytestmark = pytest.mark.slow

KEPT = 1 << 20
ROWS = 70  #: of `write_much`, after which the log is cut


@pytest.fixture
def three(hosts):
    """Three hosts that keep little of their log; a fourth is down."""
    found = hosts(4)
    found.start([0, 1, 2], cluster=found.addresses[:3], kept_log=KEPT)
    return found


def write_much(addresses, stop=None, least=20):
    """Write 50 kB in each of many transactions, until `stop` is set if there is one.

    `addresses`: or a URL.
    """
    where = (addresses,) if isinstance(addresses, str) else (addresses, "app")
    with closing(connect(*where, autocommit=True)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b)")
        count = 0
        while count < least or (stop and not stop.is_set()):
            connection.execute("INSERT INTO t (b) VALUES (randomblob(50000))")
            count += 1
            if stop:
                stop.wait(0.02)  # a writer without pauses would take all of a small machine


def begins_after(directory, entry):
    """Whether the log in a directory no longer has the entry after this one."""
    segments = closed_segments(directory)
    return bool(segments) and segments[0].first > entry + 1


def leave_behind(three, eventually):
    """Stop the third member, and write until the others have deleted the entries that it lacks."""
    write_much(three.addresses[:3])
    wait_until_level(three.addresses[:3])
    three.apps[2].close(0)
    settings = Settings(three.addresses[2], "", str(three.directories[2]), None, 1)
    assert not lacks_log(settings, MemberList(settings), three.addresses[three.leader()])
    has = Base(three.directories[2]).last_entry
    for app in three.apps[:2]:  # a running member may hold its log for one that was behind
        app.close(0)
    three.start([0, 1], kept_log=KEPT)
    write_much(three.addresses[:2], least=ROWS)
    eventually(lambda: all(begins_after(each, has) for each in three.directories[:2]), 30)
    assert lacks_log(settings, MemberList(settings), three.addresses[three.leader()])


def test_member_behind_the_compacted_log_catches_up_and_keeps_its_id(three, eventually):
    """It comes back while others write, and keeps its id."""
    before = three.apps[2].id
    leave_behind(three, eventually)
    stop = threading.Event()
    writer = threading.Thread(target=write_much, args=(three.addresses[:2], stop))
    writer.start()
    try:
        three.start([2], kept_log=KEPT)
        with Client(three.addresses[:3]) as client:
            eventually(lambda: client.health().is_healthy, 30)
    finally:
        stop.set()
        writer.join()
    assert three.apps[2].id == before
    assert replicas_agree(three.addresses[:3], "app")


#: Notes the source of each file that is copied, and waits after it until there is a file `go on`.
PAUSED_COPY = """
import pathlib, time
from dqlite_node.cluster.replica import base_copy
base_copy.REPORT_INTERVAL = 0
notes, copy_file = pathlib.Path({notes!r}), base_copy.BaseCopy._copy_file

def copy_and_wait(self, client, address, name):
    copy_file(self, client, address, name)
    with notes.open("a") as file:
        print(address, name, file=file)
    while not notes.with_name("go on").exists():
        time.sleep(0.02)

base_copy.BaseCopy._copy_file = copy_and_wait
"""


def test_copy_goes_on_when_the_leader_dies(three, eventually, tmp_path):
    """No write can succeed without this member, so a second copy would prolong the outage."""
    leave_behind(three, eventually)
    notes = tmp_path / "copied"
    three.make(
        2, kept_log=KEPT, launcher=running_first(PAUSED_COPY.format(notes=str(notes)))
    ).start()
    eventually(lambda: notes.exists() and notes.read_text(), 60)
    source = three.addresses.index(notes.read_text().split()[0])
    three.apps[1 - source].node.kill()
    notes.with_name("go on").touch()

    write_much([three.addresses[source], three.addresses[2]], least=1)
    copied = notes.read_text().splitlines()
    assert len(copied) == len(set(copied))


@pytest.mark.release
def test_new_member_does_not_copy_checkpointed_log_segments(three, eventually):
    """They have all closed segments once nobody writes."""

    def missing(directory):
        return closed_segments(directory)[-1].last - Base(directory).checkpoint.index

    write_much(three.addresses[:3], least=25)
    wait_until_level(three.addresses[:3])
    eventually(lambda: not any(map(missing, three.directories[:3])))
    has = min(Base(each).checkpoint.index for each in three.directories[:3])
    app = three.make(3, kept_log=KEPT)
    app.start()
    app.ready(60)
    assert begins_after(three.directories[3], has - 1)
    assert replicas_agree(three.addresses, "app")


@pytest.mark.release
def test_new_member_joins_although_a_follower_dies_meanwhile(three, eventually):
    write_much(three.addresses[:3], least=50)
    eventually(lambda: all(Base(each).checkpoint.index for each in three.directories[:3]))
    follower = next(app for app in three.apps[:3] if app is not three.apps[three.leader()])
    app = three.make(3, kept_log=KEPT)
    app.start()
    follower.node.kill()
    app.ready(60)
    follower.node.start()
    with Client(three.addresses) as client:
        eventually(lambda: client.health().is_healthy, 30)
    assert replicas_agree(three.addresses, "app")


@pytest.mark.release
def test_spare_promoted_after_log_compaction_gets_all_data(
    make_node, certificates, eventually, tmp_path
):
    """It gets no log before, and more was written than others keep; all of it by way of TLS."""
    options = {"tls": certificates.member(), "kept_log": KEPT}
    with LocalCluster(1, **options) as cluster:
        url = f"dqlite://{cluster.addresses[0]}/app?{urlencode(certificates.options('member'))}"
        spare = make_node(node_id=None, cluster=cluster.addresses, join_role=Role.SPARE, **options)
        spare.start()
        spare.wait_ready()
        write_much(url, least=ROWS)
        eventually(lambda: begins_after(cluster.members[0].data_dir, 10))
        with Client(url) as client:
            client.assign(spare.id, Role.VOTER)
            assert [each.role for each in client.cluster()] == [Role.VOTER] * 2
            eventually(lambda: client.health().is_healthy, 30)
        for address in (cluster.addresses[0], spare.address):
            dump(url, tmp_path / address, address=address)
        first, second = (
            (tmp_path / each).read_bytes() for each in (cluster.addresses[0], spare.address)
        )
        assert first == second


def test_member_copies_once_although_heartbeats_are_rare(make_node, eventually, caplog):
    """After the copy, over a second passes until the leader's next message."""
    options = {"kept_log": KEPT, "network_latency_ms": 1000}
    caplog.set_level(logging.INFO, "dqlite_node")
    with LocalCluster(1, **options) as cluster, Client(cluster.addresses) as client:
        spare = make_node(node_id=None, cluster=cluster.addresses, join_role=Role.SPARE, **options)
        spare.start()
        spare.wait_ready()
        write_much(cluster.addresses, least=ROWS)
        eventually(lambda: begins_after(cluster.members[0].data_dir, 10))
        client.assign(spare.id, Role.STANDBY)
        eventually(lambda: client.verify().is_verified and client.health().is_healthy, 30)
        spare.stop()
    after_join = caplog.text.split("has joined")[1]
    assert after_join.count("has copied what it lacked") == 1


def test_copy_is_refused_without_enough_disk_space(make_node, tmp_path):
    """Before it begins, with both sizes."""
    settings = Settings("127.0.0.1:1", "", str(tmp_path), None, 1)
    with make_node() as member, Client(member.address) as client:
        full = replace(settings, min_free=1 << 60)
        with pytest.raises(ClusterError, match="MiB free, limit"):
            BaseCopy(full, MemberList(full), print).fetch(client.cluster())


# --- the exchange ---------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The address of two stopped members, and the folder with their directories."""
    folder = tmp_path_factory.mktemp("stopped")
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        for name, count in (("old", 5), ("new", ROWS)):
            with Node(address, folder / name, 1, kept_log=KEPT):
                write_much([address], least=count)
        yield address, folder


@pytest.fixture
def pair(stopped, tmp_path):
    """The directories of two members with another log; the second one is longer."""
    shutil.copytree(stopped[1], tmp_path, dirs_exist_ok=True)
    base = Base(tmp_path / "new")
    base.follow(Base(tmp_path / "new").last_entry, lag=0)
    copy = tmp_path / "copy"
    copy.mkdir()
    shutil.copytree(base.folder, copy / "base")
    for segment in closed_segments(tmp_path / "new"):
        if segment.last > base.checkpoint.index:
            shutil.copy(segment.path, copy)
    return tmp_path / "old", copy


def content(directory):
    return {path.name: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_copy_is_not_installed_over_newer_data(pair):
    """Others may count on its entries."""
    old, copy = pair
    before = content(old)
    assert not install_copy(old, copy, Base(old).last_entry - 1)
    assert content(old) == before


def test_copy_is_fsynced_before_the_old_data_is_removed(pair, monkeypatch):
    old, copy = pair
    with (
        syncs(monkeypatch) as synced,
        killed_at(1, [(exchange_module, "_raise_term")], monkeypatch),
    ):
        install_copy(old, copy, 1000)
    assert not synced.lacking(old, old / "next", *(old / "next").rglob("*"))


def test_install_killed_at_any_point_leaves_the_old_or_the_new_data(pair, monkeypatch, tmp_path):
    """Between any two calls: the directory is the old one, or becomes the new one."""
    old, copy = pair
    shutil.copytree(old, tmp_path / "expected")
    shutil.copytree(copy, tmp_path / "expected-copy")
    assert install_copy(tmp_path / "expected", tmp_path / "expected-copy", 1000)
    expected = content(tmp_path / "expected")
    assert expected != content(old)
    calls = (
        (exchange_module, "sync"),
        (exchange_module, "write_file"),
        (exchange_module.Path, "unlink"),
        (exchange_module.Path, "rename"),
        (exchange_module.Path, "rmdir"),
        (exchange_module.shutil, "rmtree"),
    )
    number, is_done = 0, False
    while not is_done:
        number += 1
        tried = tmp_path / "tried"
        shutil.copytree(old, tried)
        shutil.copytree(copy, tried / "copy")
        with killed_at(number, calls, monkeypatch):
            install_copy(tried, tried / "copy", 1000)
            is_done = True
        began = not (tried / "copy").exists()
        finish_install(tried)
        shutil.rmtree(tried / "copy", ignore_errors=True)
        assert content(tried) == (expected if began else content(old))
        shutil.rmtree(tried)
    assert number > 10


@pytest.fixture
def interrupted(pair, monkeypatch):
    """The first directory, with an exchange that an error of the disk has interrupted."""
    old, copy = pair
    open_for_changes(old)  # as the member has done at its start
    rename = Path.rename

    def fail(path, target):
        if path.parent.name == "next":
            raise OSError(errno.EIO, "as from a disk")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(exchange_module.Path, "rename", fail)
        with pytest.raises(OSError, match="as from a disk"):
            install_copy(old, copy, 1000)
    Base(old).note_committed(1)  # as the member does, which runs on
    return old


#: A machine whose disk is full until a file exists.
FULL_DISK = """
import os
measure = os.statvfs
def statvfs(path):
    disk = measure(path)
    return disk if os.path.exists({flag!r}) else os.statvfs_result((*disk[:3], 0, 0, *disk[5:]))
os.statvfs = statvfs
"""


def test_member_finishes_an_interrupted_install_before_it_serves(
    stopped, interrupted, make_node, tmp_path, eventually
):
    """Its process lives on after the error; here it has waited for room on the disk."""
    unfinished = interrupted / "next"
    write_copy_status(unfinished, CopyStatus(abstains=True))
    unfinished.rename(tmp_path / "next")
    flag = tmp_path / "there is room"
    launcher = running_first(FULL_DISK.format(flag=str(flag)))
    with make_node(stopped[0], interrupted, launcher=launcher) as member:
        assert member.status != "serving"
        (tmp_path / "next").rename(unfinished)
        flag.touch()
        eventually(lambda: member.status == "serving", 30)
        member.open_db("app")
        assert member.query("SELECT count(*) AS n FROM t") == [{"n": ROWS}]
        # It has read the finding of the new data, which a member without peers then drops.
        eventually(lambda: read_copy_status(interrupted) == CopyStatus())


def test_recovery_finishes_an_interrupted_install(stopped, interrupted, make_node):
    with Recovery([interrupted], print) as recovery:
        recovery.carry_out(recovery.prepare())
    with make_node(stopped[0], interrupted, None) as member:
        member.open_db("app")
        assert member.query("SELECT count(*) AS n FROM t") == [{"n": ROWS}]


def test_installing_a_copy_from_a_later_term_raises_the_term_and_clears_the_vote(pair):
    old, copy = pair
    mark = Base(copy).checkpoint
    later = CheckpointRecord(
        mark.index, 99, mark.index, mark.config_index, mark.configuration, mark.databases
    )
    for segment in closed_segments(copy):
        segment.path.unlink()
    (copy / "base" / "mark").write_bytes(later.to_json())
    assert install_copy(old, copy, 1000)
    files = (old / "metadata1", old / "metadata2")
    known = [struct.unpack("<4Q", path.read_bytes()) for path in files if path.exists()]
    _, _, term, vote = max(known, key=lambda each: each[1])
    assert (term, vote) == (99, 0)
