"""The files of the copied member change, or are damaged, while they are read."""

from __future__ import annotations

import json
import os
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dqlite_dbapi import Client, OperationalError, connect
from dqlite_dbapi.protocol import member_queries
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire import log
from dqlite_node import LocalCluster
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica import base_copy
from dqlite_node.cluster.replica.base_copy import BaseCopy
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import DiskSpace
from dqlite_node.data.log.segments import closed_segments, read_segment
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings
from tests.faults.replicas import replicas_agree

pytestmark = pytest.mark.slow

KEPT = 1 << 20


@pytest.fixture
def copy(tmp_path):
    (tmp_path / "copier").mkdir()
    settings = Settings("127.0.0.1:1", "", str(tmp_path / "copier"), None, 1)
    return BaseCopy(settings, MemberList(settings), print)


@pytest.fixture
def source(make_node, interposer, eventually):
    """A running member with a base."""
    with (
        make_node(kept_log=KEPT, launcher=interposer.launcher) as member,
        closing(connect(member.address, "app", autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (b)")
        for _ in range(40):
            connection.execute("INSERT INTO t VALUES (randomblob(100000))")
        base = Base(member.data_dir)
        eventually(lambda: base.checkpoint.index == closed_segments(member.data_dir)[-1].last, 30)
        eventually(lambda: closed_segments(member.data_dir)[0].first > 1, 30)
        yield member


def fetch(copy, member):
    with Client(member.address) as client:
        return copy.fetch(client.cluster())


@pytest.mark.release
@pytest.mark.parametrize("count", [1, 3])
def test_a_member_joins_while_large_transactions_follow_each_other(make_node, count):
    """Each is longer than the log that members keep."""
    stop, written = threading.Event(), threading.Semaphore(0)

    def write(addresses):
        with closing(connect(addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a PRIMARY KEY, b)")
            while not stop.is_set():
                connection.execute("REPLACE INTO t VALUES (random() % 3, randomblob(2000000))")
                written.release()

    options = {"kept_log": KEPT, "kept_history": 0, "network_latency_ms": 100}
    with LocalCluster(count, **options) as cluster:
        writer = threading.Thread(target=write, args=[cluster.addresses])
        writer.start()
        try:
            assert all(written.acquire(timeout=60) for _ in range(4))
            member = make_node(node_id=None, cluster=cluster.addresses, **options)
            member.start()
            member.wait_ready(80)
            assert writer.is_alive()
        finally:
            stop.set()
            writer.join()
        assert replicas_agree([*cluster.addresses, member.address], "app")
        member.close()


@pytest.mark.parametrize("size", [100_000, 3_000_000], ids=["whole log", "log was cut"])
def test_member_without_peer_addresses_gets_all_data_when_added(make_node, size):
    with (
        LocalCluster(1, kept_log=KEPT) as cluster,
        closing(connect(cluster.addresses, "app", autocommit=True)) as connection,
        make_node(node_id=2, kept_log=KEPT) as member,
        Client(cluster.addresses) as client,
    ):
        connection.execute("CREATE TABLE t (b)")
        for _ in range(2):
            connection.execute("INSERT INTO t VALUES (randomblob(?))", [size])
        client.add(2, member.address)
        assert replicas_agree([*cluster.addresses, member.address], "app")


def test_all_copied_files_are_fsynced(copy, source, monkeypatch):
    synced, fsync = set(), os.fsync
    monkeypatch.setattr(os, "fsync", lambda file: (synced.add(os.fstat(file).st_ino), fsync(file)))
    assert fetch(copy, source)
    files = [each for each in copy.folder.rglob("*") if each.is_file() and each.name != "committed"]
    assert len(files) > 3
    assert [each.name for each in files if each.stat().st_ino not in synced] == []


def test_a_damaged_page_is_not_copied(copy, source):
    """The member has not noticed it, since it runs from its memory."""
    with (source.data_dir / "base" / "0").open("r+b") as file:
        file.seek(20 * log.PAGE + 100)
        file.write(b"damage")
    with pytest.raises(OperationalError, match="page 21 of database 'app' is damaged"):
        fetch(copy, source)


def test_read_error_fails_the_copy_instead_of_truncating_the_file(copy, source, interposer):
    path = source.data_dir / "base" / "0"
    with interposer("bad sectors", path), pytest.raises(OperationalError, match=f"read {path}"):
        fetch(copy, source)


@pytest.mark.parametrize("databases", [1, 5000], ids=["short", "longer than a part"])
def test_checkpoint_record_is_read_whole_while_it_is_being_replaced(
    make_node, monkeypatch, databases
):
    names = tuple(f"{number:0200}" for number in range(databases))
    marks = [
        CheckpointRecord(9, 1, 9, databases=names).to_json(),
        CheckpointRecord(10, 1, 10, databases=names).to_json(),
    ]
    with make_node() as member, Client(member.address) as client:
        path = member.data_dir / "base" / "mark"
        path.parent.mkdir(exist_ok=True)
        write_file(path, marks[0])
        read = member_queries._read

        def read_and_replace(*arguments):
            found = yield from read(*arguments)
            write_file(path, marks[1])
            return found

        monkeypatch.setattr(member_queries, "_read", read_and_replace)
        parts = []
        client.read_file(member.address, "base/mark", 0, 1 << 30, parts.append)
        path.unlink()
    assert b"".join(parts) in marks
    assert len(json.loads(b"".join(parts))["databases"]) == databases


class Scripted:
    """Stands for a member whose log is `files`; `changes` happen after a file was read."""

    def __init__(self, files, committed, changes):
        self._files, self._committed, self._changes = files, committed, changes

    def files(self, _address):
        return {name: len(content) for name, content in self._files.items()}

    def inspect(self, _address):
        return SimpleNamespace(entries=self._committed)

    def read_file(self, _address, name, start, end, write):
        if part := self._files.get(name, b"")[start:]:
            write(part)
        if not part or start + len(part) < end:
            self._files, self._committed = self._changes.pop(name, (self._files, self._committed))
        return start + len(part)


@pytest.fixture(scope="module")
def segment():
    """Make a segment of the entries with these numbers, which are small transactions."""
    with LocalCluster(1) as cluster:
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            for number in range(9):
                connection.execute(f"PRAGMA user_version = {number + 1}")
        cluster.members[0].stop()
        content = closed_segments(cluster.members[0].data_dir)[-1].path.read_bytes()
    ends = [8, *(end for end, _ in log.read_batches(content, 1))]
    return lambda *numbers: content[:8] + b"".join(content[ends[n] : ends[n + 1]] for n in numbers)


def name(first, last):
    return f"{first:016}-{last:016}"


def copied(copy, source):
    """Copy the log; return the names of the segments, and the contents of all entries."""
    copy.folder.mkdir()
    copy._copy_log(source, "", CheckpointRecord(), 0, None)
    segments = closed_segments(copy.folder)
    entries = [bytes(entry.content) for each in segments for entry in read_segment(each)]
    return [each.path.name for each in segments], entries


def entries(content):
    return [bytes(entry.content) for entry in log.read_entries(content, 1)]


def test_copy_follows_a_log_truncation_between_two_rounds(copy, segment, monkeypatch):
    monkeypatch.setattr(base_copy, "MIN_ROUND", 0)
    after = {name(1, 2): segment(1, 2), name(3, 4): segment(7, 8)}
    source = Scripted({name(1, 3): segment(1, 2, 3)}, 2, {name(1, 3): (after, 4)})
    assert copied(copy, source) == (list(after), entries(segment(1, 2, 7, 8)))


def test_copy_has_no_gap_if_an_open_segment_fills_after_it_was_read(copy, segment):
    """libdqlite goes on in the next one, and closes the full one later."""
    before = {"open-1": segment(1, 2), "open-2": b""}
    after = {"open-1": segment(1, 2, 3), "open-2": segment(4)}
    _, found = copied(copy, Scripted(before, 2, {"open-1": (after, 4)}))
    assert len(found) >= 2
    assert found == entries(segment(1, 2, 3, 4))[: len(found)]


@pytest.mark.parametrize("closed", [1, 2])
def test_copy_is_complete_if_open_segments_are_closed_meanwhile(copy, segment, closed):
    before = {name(1, 1): segment(1), "open-4": segment(2, 3), "open-5": segment(4), "open-6": b""}
    after = {name(1, 1): segment(1), name(2, 3): segment(2, 3), "open-6": segment(6)}
    after[name(4, 5) if closed == 2 else "open-5"] = segment(4, 5)
    _, found = copied(copy, Scripted(before, 4, {"open-5": (after, 6)}))
    assert found == entries(segment(1, 2, 3, 4, 5, 6))


def test_copy_is_complete_if_a_listing_misses_a_closing_segment(copy, segment):
    before = {name(1, 1): segment(1), "open-5": segment(4)}
    after = {**before, name(2, 3): segment(2, 3)}
    _, found = copied(copy, Scripted(before, 4, {"open-5": (after, 4)}))
    assert found == entries(segment(1, 2, 3, 4))


@pytest.mark.parametrize("file", [name(1, 3), "open-1"])
def test_a_damaged_segment_is_named(copy, segment, monkeypatch, file):
    monkeypatch.setattr(base_copy, "STALL_TIMEOUT", 0)
    content = segment(1, 2, 3)
    source = Scripted({file: content[:-1] + bytes([content[-1] ^ 1])}, 3, {})
    with pytest.raises(OperationalError, match=f"the file {file} is damaged"):
        copied(copy, source)


def test_the_history_counts_as_free_space_but_an_older_copy_does_not(copy, source, monkeypatch):
    monkeypatch.setattr(
        "dqlite_node.cluster.replica.base_copy.disk_space", lambda *_: DiskSpace(0, 0)
    )
    directory = copy.folder.parent

    def occupy(name):
        (directory / name).mkdir(parents=True)
        with (directory / name / "0").open("wb") as file:
            file.truncate(200 << 20)

    occupy("older-copy/base")
    with Client(source.address) as client, pytest.raises(ClusterError, match="move older-copy"):
        copy.fetch(client.cluster(), is_verified=True)
    assert (directory / "older-copy" / "base" / "0").exists()
    occupy("history")
    assert fetch(copy, source)
