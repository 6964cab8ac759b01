"""Transactions that the log has in parts: files, backups and starts have all of one or nothing."""

from __future__ import annotations

import logging
import shutil
import sqlite3
import threading
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.backup import dump as dump_module
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.log import read_transaction
from dqlite_node import LocalCluster, Node
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments, open_segments, read_segment
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.local_cluster import reserve_port
from tests.faults.replicas import replicas_agree
from tests.support.leaders import PATIENT
from tests.support.logs import write_segment
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
KEPT = MIB  #: so that segments have 256 kB
ROWS = 400
TABLE = "CREATE TABLE t (k INTEGER PRIMARY KEY, gen INTEGER, pad BLOB)"
FILL = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " INSERT INTO t SELECT i, 0, randomblob(1000) FROM n"
)
CHANGE = "UPDATE t SET gen = gen + 1, pad = randomblob(1000)"
LOOK = "SELECT min(gen), max(gen), count(*) FROM t"


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    """They have 16 kB, so that a transaction has dozens."""
    monkeypatch.setenv("DQLITE_PART_PAGES", "4")


@pytest.fixture
def make_node(tmp_path):
    """Make members, by default a cluster of one, all at the same address."""
    with reserve_port() as reserved, ExitStack() as made:
        address = f"127.0.0.1:{reserved.getsockname()[1]}"

        def make(data_dir=tmp_path / "member", node_id=1, **options):
            return made.enter_context(closing(Node(address, data_dir, node_id, **options)))

        yield make


def opened(*addresses, database="app"):
    return closing(connect(addresses, database, autocommit=True))


def fill(connection, rows=ROWS):
    connection.execute(TABLE)
    connection.execute(FILL, [rows])


def look(path):
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return connection.execute(LOOK).fetchone()


def look_in_base(directory):
    base = Base(directory)
    return look(base.folder / str(base.checkpoint.file_numbers["app"]))


def log_size(directory):
    try:
        return sum(each.path.stat().st_size for each in closed_segments(directory))
    except FileNotFoundError:
        return log_size(directory)


def peak_memory(member):
    lines = Path(f"/proc/{member.pid}/status").read_text().splitlines()
    return next(int(each.split()[1]) << 10 for each in lines if each.startswith("VmHWM"))


def cut_within_the_last_transaction(directory):
    """Leave the log of a stopped member as if it had ended before the last part, and no base."""
    shutil.rmtree(directory / "base", ignore_errors=True)
    shutil.rmtree(directory / "history", ignore_errors=True)
    for path in open_segments(directory):
        path.unlink()
    for segment in reversed(closed_segments(directory)):
        entries = list(read_segment(segment))
        segment.path.unlink()
        while entries and not ((part := read_transaction(entries[-1])) and not part.commits):
            entries.pop()
        if entries:
            kept = [(each.term, each.kind, bytes(each.content)) for each in entries]
            return write_segment(directory, segment.first, kept).last
    raise AssertionError("the log has no parts")


@pytest.fixture
def interrupted(make_node):
    """A stopped member whose log ends within a transaction that would have made `gen` 1."""
    with make_node(kept_log=16 * MIB) as member, opened(member.address) as connection:
        fill(connection, 6000)
        connection.execute(CHANGE)
    return member, cut_within_the_last_transaction(member.data_dir)


@pytest.mark.release
def test_big_commit_reaches_the_database_files_without_a_further_write(make_node):
    """The transaction ends in the open segment. Log and overflow shrink again."""
    with make_node(kept_log=KEPT, cache_size=MIB) as member, opened(member.address) as connection:
        fill(connection, 8000)
        connection.execute(CHANGE)
        wait_until(lambda: log_size(member.data_dir) < 3 * KEPT, 60)
        wait_until(lambda: overflow(member) == 0, 60)
        assert look_in_base(member.data_dir) == (1, 1, 8000)


def overflow(member):
    with Client(member.address) as client:
        return client.health().members[0].cache.overflow


def test_startup_discards_a_partly_logged_transaction(interrupted, make_node):
    """The transaction is abandoned, and the base gets past it although nobody writes."""
    member, last = interrupted
    with make_node(kept_log=KEPT, node_id=None) as again:
        wait_until(lambda: Base(member.data_dir).checkpoint.index > last, 60)
        assert look_in_base(member.data_dir) == (0, 0, 6000)
        with opened(again.address) as connection:
            assert connection.execute(LOOK).fetchone() == (0, 0, 6000)
            connection.execute(CHANGE)
            assert connection.execute(LOOK).fetchone() == (1, 1, 6000)


def test_snapshot_left_by_a_killed_startup_is_ignored(interrupted, make_node, tmp_path):
    """It stands for entries that the files do not have."""
    member, _ = interrupted
    with Base(member.data_dir).as_snapshot():
        (snapshot,) = member.data_dir.glob("snapshot-*[0-9]")
        assert int(snapshot.name.split("-")[2]) > Base(member.data_dir).checkpoint.index
        shutil.copytree(member.data_dir, tmp_path / "killed")
    again = make_node(data_dir=tmp_path / "killed", node_id=None)
    with again, opened(again.address) as connection:
        assert connection.execute(LOOK).fetchone() == (0, 0, 6000)


def test_recovery_discards_a_partly_logged_transaction(interrupted, make_node):
    member, _ = interrupted
    with Recovery([member.data_dir], lambda _line: None) as recovery:
        recovery.carry_out(recovery.prepare())
    with make_node(node_id=None) as again, opened(again.address) as connection:
        assert connection.execute(LOOK).fetchone() == (0, 0, 6000)
        connection.execute(CHANGE)


def test_startup_restores_a_chunked_transaction_from_the_log(make_node):
    """The parts come from the segments, and the last ones from libdqlite's log."""
    with make_node(kept_log=64 * MIB) as member, opened(member.address) as connection:
        fill(connection, 6000)
    shutil.rmtree(member.data_dir / "base", ignore_errors=True)
    with make_node(kept_log=KEPT, node_id=None) as again, opened(again.address) as connection:
        assert connection.execute(LOOK).fetchone() == (0, 0, 6000)
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)


@pytest.mark.release
def test_startup_does_not_load_the_log_into_memory(make_node):
    """Neither a transaction that is incomplete there, nor what is kept for other members."""
    small = {"kept_log": KEPT, "cache_size": MIB}
    with make_node(kept_log=256 * MIB) as member, opened(member.address) as connection:
        fill(connection, 40_000)
        connection.execute(CHANGE)
    with make_node(data_dir=member.data_dir.with_name("empty"), **small) as empty:
        usual = peak_memory(empty)
    cut_within_the_last_transaction(member.data_dir)
    size = log_size(member.data_dir)
    with make_node(node_id=None, **small) as again, opened(again.address) as connection:
        assert peak_memory(again) - usual < size / 2
        assert connection.execute(LOOK).fetchone() == (0, 0, 40_000)


def test_backups_during_large_commits_are_consistent(make_node, monkeypatch, tmp_path):
    """The first one is of a database that only the log has."""
    monkeypatch.setattr(dump_module, "_LARGE", 0)
    monkeypatch.setattr(dump_module, "_Download", None)
    stop, written, before = threading.Event(), 0, 0

    def write(address):
        nonlocal written
        with opened(address) as connection:
            while not stop.is_set():
                if written >= before + 60:  # a member keeps 64 times `kept_log` for a slow backup
                    stop.wait(0.01)
                    continue
                connection.execute(CHANGE)
                written += 1

    with make_node(kept_log=KEPT) as member, opened(member.address) as connection:
        fill(connection)
        writer = threading.Thread(target=write, args=[member.address])
        writer.start()
        try:
            for number in range(3):
                before = written
                dump([member.address], tmp_path / str(number), "app")
                least, most, count = look(tmp_path / str(number))
                assert before <= least == most
                assert count == ROWS
        finally:
            stop.set()
            writer.join()


def test_lagging_member_catches_up_from_the_on_disk_log_without_a_full_copy(caplog):
    """It has missed more than `kept_log`, which is all that the leader has in memory."""
    caplog.set_level(logging.INFO, "dqlite_node")
    with (
        LocalCluster(3, kept_log=4 * MIB, **PATIENT) as cluster,
        opened(*cluster.addresses) as connection,
    ):
        fill(connection, 2000)
        assert replicas_agree(cluster.addresses, "app")
        away = (cluster.leader_index() + 1) % 3
        cluster.kill(away)
        for _ in range(3):
            connection.execute(CHANGE)
        cluster.restart(away)
        assert replicas_agree(cluster.addresses, "app")
        of_members = [text for name, _, text in caplog.record_tuples if "dqlite_node" in name]
        assert of_members
        assert not [text for text in of_members if "cop" in text]


@pytest.mark.release
def test_member_can_join_during_large_commits(make_node):
    stop = threading.Event()

    def write(address):
        with opened(address) as connection:
            while not stop.is_set():
                connection.execute(CHANGE)

    with LocalCluster(1, kept_log=KEPT) as cluster, opened(*cluster.addresses) as connection:
        fill(connection, 1500)
        writer = threading.Thread(target=write, args=cluster.addresses)
        writer.start()
        try:
            joiner = make_node(node_id=None, cluster=cluster.addresses, kept_log=KEPT)
            joiner.start()
            joiner.wait_ready(90)
        finally:
            stop.set()
            writer.join()
        assert replicas_agree([*cluster.addresses, joiner.address], "app")


def test_large_transactions_of_several_databases_are_logged_in_commit_order(interposer):
    names = ["first", "second", "third", "fourth"]
    with LocalCluster(1, launcher=interposer.launcher) as cluster, ExitStack() as stack:
        (member,) = cluster.members
        clients = [stack.enter_context(RawClient(member.address, name)) for name in names]
        watcher = stack.enter_context(RawClient(member.address))
        for client in clients:
            client.execute(TABLE)

        def have_committed(count):
            listed = watcher.read_copy("", "SELECT json_array_length(dqlite_commits())")
            return listed == [(count,)]

        with interposer("hanging log", member.pid):
            for count, client in enumerate(clients, 1):
                client.send(Request.EXEC_SQL, 0, FILL, (ROWS,))
                wait_until(partial(have_committed, count))
        for client in clients:
            client.read()
        cluster.stop(0)
        entries = [e for each in closed_segments(member.data_dir) for e in read_segment(each)]
    parts = [part for entry in entries if (part := read_transaction(entry)) and part.chunk == 1]
    assert [part.database for part in parts] == names
