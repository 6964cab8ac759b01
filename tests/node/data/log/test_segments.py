"""A log stays whole when its member ends at a bad moment."""

from __future__ import annotations

import logging
import os
import random
import struct
import threading
from contextlib import closing, suppress
from itertools import pairwise

import pytest

from dqlite_dbapi import Error, NodeInfo, Role, connect
from dqlite_node import LocalCluster, NodeError, NodeStartError
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.base.reader import read_committed
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import (
    Identity,
    read_cluster,
    write_cluster,
    write_identity,
)
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.repair import repair_log
from dqlite_node.data.log.segments import closed_segments, intact, open_segments
from tests.faults.replicas import content, replicas_agree
from tests.support.leaders import wait_for_tokens
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

LOST = ("one", "two", "three")  #: databases with a transaction that only the leader has


def execute(cluster, database, *statements):
    with closing(
        connect(cluster.addresses, database, autocommit=True, connect_timeout=60)
    ) as connection:
        for statement in statements:
            connection.execute(statement)


def last_entry(directory):
    closed = closed_segments(directory)[-1].last
    return closed + sum(intact(path.read_bytes())[1] for path in open_segments(directory))


def log_size(directory):
    closed = sum(each.path.stat().st_size for each in closed_segments(directory))
    return closed + sum(intact(path.read_bytes())[0] for path in open_segments(directory))


def lose_the_leader(cluster):
    """Kill all members, the leader with entries in two segments that no other has; return it."""
    wait_for_tokens(cluster.addresses)
    connections = [
        connect(cluster.addresses, name, autocommit=True, failover="raise") for name in LOST
    ]
    for each in connections:
        each.execute("CREATE TABLE t (a)")
    for each in connections:
        each.execute("BEGIN IMMEDIATE")
        each.execute("INSERT INTO t VALUES (randomblob(?))", [9 if each is connections[0] else 5e6])
    leader = cluster.members[cluster.leader_index()]
    before, size = last_entry(leader.data_dir), log_size(leader.data_dir)
    for each in cluster.members:
        if each is not leader:
            each.kill()

    def commit(connection):
        with suppress(Error), closing(connection):
            connection.execute("COMMIT")

    def is_written(count):
        with suppress(FileNotFoundError):  # a segment was closed
            # The comparison of the copies writes entries, too, but no large ones.
            has_grown = log_size(leader.data_dir) >= size + (count - 1) * 5e6
            return has_grown and last_entry(leader.data_dir) >= before + count

    threads = [threading.Thread(target=commit, args=[each]) for each in connections]
    for count, thread in enumerate(threads, 1):
        thread.start()
        wait_until(lambda count=count: is_written(count))
    leader.kill()
    for thread in threads:
        thread.join()
    return leader


@pytest.mark.parametrize("removal", [1, 2])
def test_kill_during_log_truncation_leaves_the_replicas_equal(interposer, removal, tmp_path):
    """The next starts neither apply them, nor number other entries wrongly."""
    # With this latency the leader goes on for 15 seconds without the others.
    with LocalCluster(3, directory=tmp_path, network_latency_ms=1000) as patient:
        place = patient.members.index(lose_the_leader(patient))
    ports = [int(each.rpartition(":")[2]) for each in patient.addresses]
    options = {"launcher": interposer.launcher, "network_latency_ms": 200}
    with closing(LocalCluster(3, directory=tmp_path, ports=ports, **options)) as cluster:
        member = cluster.members[place]
        first, second = (each for each in cluster.members if each is not member)
        first.start()
        second.start()
        execute(cluster, "one", "INSERT INTO t VALUES ('acknowledged')")
        with interposer("kill at removal", removal), suppress(NodeError):
            member.start()
            wait_until(lambda: not member.is_running)
        left = closed_segments(member.data_dir)
        assert any(one.first == other.first for one, other in pairwise(left))
        for _ in range(2):
            member.start()
            execute(cluster, "two", "INSERT INTO t VALUES ('acknowledged')")
            assert all(replicas_agree(cluster.addresses, name) for name in LOST)
            member.kill()
        member.start()
        own = [content(cluster.addresses, "three", each.address) for each in (member, first)]
        assert own[0] == own[1]


@pytest.mark.parametrize(
    ("there", "kept"),
    [
        ("1-1 2-16 2-17", "1-1 2-16"),
        ("1-1 2-16 2-17 18-20", "1-1 2-17 18-20"),  # nothing was removed yet
        ("1-1 2-16 2-17 17-34", "1-1 2-16 17-34"),  # an earlier version has gone on
        ("1-1 2-16 17-34", "1-1 2-16 17-34"),
    ],
)
def test_repair_keeps_one_of_two_overlapping_segments(tmp_path, there, kept):
    make_segments(tmp_path, there)
    repair_log(tmp_path, 0, 0)
    assert " ".join(f"{each.first}-{each.last}" for each in closed_segments(tmp_path)) == kept


def make_segments(directory, names):
    for name in names.split():
        (directory / "-".join(part.zfill(16) for part in name.split("-"))).touch()


def test_repair_logs_an_error_if_truncated_entries_may_have_been_applied(tmp_path, own_log):
    make_segments(tmp_path, "2-16 2-17 17-34")
    repair_log(tmp_path, 34, 0)
    assert [each.levelno for each in own_log.records] == [logging.ERROR]
    assert "never committed" in own_log.text


def test_gap_in_the_log_prevents_the_start_and_no_segment_is_removed(tmp_path):
    make_segments(tmp_path, "1-10 21-30")
    with pytest.raises(NodeStartError, match="no file of its log has the entries 11 to 20"):
        repair_log(tmp_path, 5, 0)
    assert len(closed_segments(tmp_path)) == 2


def test_repair_removes_segments_older_than_a_received_snapshot(tmp_path):
    """libdqlite removes them next. Beside an empty open segment it would refuse them."""
    make_segments(tmp_path, "1-10 11-20")
    for name in ("open-1", "snapshot-2-50-1", "snapshot-2-50-1.meta"):
        (tmp_path / name).write_bytes(bytes(8))
    repair_log(tmp_path, 0, 20)
    assert not closed_segments(tmp_path)


@pytest.mark.parametrize("tear", ["end", "beginning"])
def test_torn_uncommitted_large_write_is_dropped_at_the_start(make_node, tear):
    """A disk may store any part of it. It is one entry, and larger than the segments of 1 MB."""
    member = make_node(kept_log=4 << 20)
    with member, closing(connect(member.address, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES (1)")
        connection.execute("INSERT INTO t VALUES (randomblob(6000000))")
        member.kill()
        (member.data_dir / "base" / "committed").unlink(missing_ok=True)  # it was not, then
        large = max(open_segments(member.data_dir), key=os.path.getsize)
        with large.open("r+b") as file:
            file.truncate(5_000_000) if tear == "end" else file.write(bytes(4096))
        member.start()
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_truncated_committed_write_prevents_the_start(make_node):
    member = make_node(kept_log=4 << 20)
    with member, closing(connect(member.address, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES (randomblob(6000000))")
        files = LocalFiles(member.data_dir)
        wait_until(lambda: read_committed(files) == Base(member.data_dir).last_entry, 30)
        member.kill()
        large = max(open_segments(member.data_dir), key=os.path.getsize)
        os.truncate(large, 5_000_000)
        with pytest.raises(NodeStartError, match=f"{large} is damaged"):
            member.start()


@pytest.mark.parametrize("damage", [b"9", bytes(3 * 4096)], ids=["a byte", "blocks"])
def test_damage_before_later_commits_is_detected_without_the_commit_index(make_node, damage):
    """A power cut can set `base/committed` back, and damage an earlier write."""
    member = make_node()
    with member, closing(connect(member.address, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        for value in ("first", "payment", *range(8)):
            connection.execute("INSERT INTO t VALUES (?)", [value])
        wait_until(lambda: read_cluster(member.data_dir))
        member.kill()
        (member.data_dir / "base" / "committed").unlink(missing_ok=True)
        path = open_segments(member.data_dir)[0]
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), damage, file.read().index(b"payment"))
        before = path.read_bytes()
        with pytest.raises(NodeStartError, match=f"{path} is damaged"):
            member.start()
        assert path.read_bytes() == before
    again = make_node(auto_recovery=True)
    with again, closing(connect(again.address)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [("first",)]


def batch_of(*contents):
    header = struct.pack("<Q", len(contents))
    header += b"".join(struct.pack("<QB3xI", 2, 1, len(each)) for each in contents)
    data = b"".join(contents)
    return (
        struct.pack("<II", checksum(memoryview(header)), checksum(memoryview(data))) + header + data
    )


def commit(chance, database=b"app"):
    """Return an entry with one page, which has sectors of zeros, as most pages have."""
    page = chance.randbytes(100) + chance.randbytes(chance.randrange(100, 2500)).rjust(3996, b"\0")
    return struct.pack("<BB6x8sQ4x?3xIHHQ", 1, 2, database, 10**15, True, 1, 4096, 0, 2) + page


def list_members(directory, other_role):
    write_identity(directory, Identity(1, "db1:9001", int(Role.VOTER)))
    members = [
        NodeInfo(1, "db1:9001", Role.VOTER, False),
        NodeInfo(2, "db2:9001", other_role, False),
    ]
    write_cluster(directory, members)


@pytest.mark.slow
@pytest.mark.parametrize("other_role", [Role.VOTER, Role.STANDBY], ids=["follower", "sole voter"])
def test_torn_write_is_never_reported_as_damage(tmp_path, other_role):
    """A follower writes many commits at once, a sole voter one of each database."""
    chance, path = random.Random(1), tmp_path / "open-1"
    list_members(tmp_path, other_role)
    for _ in range(200):
        old = struct.pack("<Q", 1) + batch_of(bytes(8 * chance.randrange(1, 65)))
        names = [b"app"] * 3 if other_role == Role.VOTER else [b"a", b"b", b"c"]
        batches = [batch_of(commit(chance, name)) for name in names]
        batches.insert(chance.randrange(4), batch_of(*[bytes(8)] * chance.choice([1, 40, 600])))
        new = old + b"".join(batches[: chance.randint(1, 4)])
        states = [each.ljust(8 * 4096, b"\0") for each in (new, old)]
        size, lost = chance.choice([512, 512, 4096]), chance.choice([0.05, 0.5])
        sectors = (states[chance.random() < lost][i : i + size] for i in range(0, 8 * 4096, size))
        length = chance.choice([None, None, chance.randrange(len(old), len(new))])
        path.write_bytes(b"".join(sectors)[:length])
        repair_log(tmp_path, 0, 1)
        assert path.read_bytes().startswith(old)
        assert new.startswith(path.read_bytes().rstrip(b"\0"))


@pytest.mark.parametrize(
    ("other_role", "at", "damage", "later"),
    [
        (Role.STANDBY, 4096, bytes(64), 1),
        (Role.STANDBY, 8, bytes(504), 2),
        (Role.VOTER, 4150, b"\xa5", 1),
        (Role.VOTER, 24, b"\xa5", 0),
    ],
    ids=["sole voter", "its header", "a follower's byte", "the last header"],
)
def test_damage_that_cannot_be_a_torn_write_prevents_the_start(
    tmp_path, other_role, at, damage, later
):
    chance = random.Random(1)
    list_members(tmp_path, other_role)
    batches = (batch_of(commit(chance)) for _ in range(1 + later))
    content = bytearray(struct.pack("<Q", 1) + b"".join(batches) + bytes(4096))
    content[at : at + len(damage)] = damage
    (tmp_path / "open-1").write_bytes(content)
    with pytest.raises(NodeStartError, match="open-1 is damaged"):
        repair_log(tmp_path, 0, 0)
