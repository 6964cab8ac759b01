"""Which generation a leader writes."""

from __future__ import annotations

import logging
import threading
import time

import pytest

from dqlite_dbapi.wire.log import Transaction
from dqlite_node.archive import writer as writer_module
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup, Cluster, Position, Start
from dqlite_node.archive.owner import assign
from dqlite_node.archive.peer_queries import Peers
from dqlite_node.archive.store import FolderStore
from dqlite_node.archive.writer import ArchiveWriter
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.log.packed_segment import PAGE, PackedSegment
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.made_up import restored
from tests.node.archive.test_archive import begin, insert
from tests.node.archive.test_damage import write

pytestmark = pytest.mark.slow


def test_new_generation_starts_after_the_old_one_even_if_the_clock_is_behind(
    monkeypatch, make_node, tmp_path
):
    """Its generation does not hide the end of the lost one."""
    monkeypatch.setattr(libdqlite, "commit_index", lambda: 0)
    settings, archive = make_node(archive=tmp_path)._settings, Archive(str(tmp_path))
    ended_at = round(time.time() * 1e6) + 600_000_000
    archive.begin(1, Start(1, 1, 0, 0))
    last = Transaction("app", {1: memoryview(bytes(PAGE))}, 1, 5, ended_at)
    archive.put(
        f"000001/log/{5:016}", *PackedSegment(5, 5, [last], {"bytes": 0, "parts": 0}).encode()
    )
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((7,), 0))
    assign(archive, 7)
    ArchiveWriter(
        settings, MemberList(settings), Checkpointer(settings, threading.Event())
    )._write()
    assert Generation(archive, 2).start.at > ended_at


def test_resuming_after_repeated_store_failures_is_logged_once(
    monkeypatch, make_node, tmp_path, own_log
):
    """The writer looks for its place each time, but does not fill the log with that."""
    monkeypatch.setattr(libdqlite, "commit_index", lambda: 0)
    own_log.set_level(logging.INFO, "dqlite_node")
    settings = make_node(archive=tmp_path)._settings
    Archive(str(tmp_path)).begin(1, Start(1, 1, 0, 0))
    writer = ArchiveWriter(
        settings, MemberList(settings), Checkpointer(settings, threading.Event())
    )
    for _ in range(3):
        writer._write()
        writer._position = None  # as after each error
    assert len(own_log.records) == 1


def test_writer_stops_when_another_cluster_has_taken_the_archive(monkeypatch, make_node, tmp_path):
    """The first one leaves it to the second, and says so."""
    monkeypatch.setattr(libdqlite, "commit_index", lambda: 0)
    settings, archive = make_node(archive=tmp_path)._settings, Archive(str(tmp_path))
    writer = ArchiveWriter(
        settings, MemberList(settings), Checkpointer(settings, threading.Event())
    )
    start = Start(5, 1, 4, 1)
    archive.begin(1, start)
    archive.begin(2, start)
    writer._position = Position(1, start, 5)
    for _ in range(2):
        with pytest.raises(ArchiveError, match="belongs to another cluster"):
            writer._write()
        writer._position = None  # as after each error
    assert archive.generations() == [1, 2]


def _writer(make_node, folder, monkeypatch):
    """A writer for the log of a stopped member, which has written ten rows."""
    with make_node() as member:
        begin([member.address])
        insert([member.address], 10)
    settings = make_node(archive=folder)._settings
    keeper = Checkpointer(settings, threading.Event())
    monkeypatch.setattr(libdqlite, "commit_index", lambda: keeper.base.last_entry)
    monkeypatch.setattr(writer_module, "MAX_BYTES", 1)
    monkeypatch.setattr(writer_module, "AUDIT_INTERVAL", -1)
    return ArchiveWriter(settings, MemberList(settings), keeper)


def test_writer_finds_the_end_of_the_archive_despite_stale_listings(
    monkeypatch, make_node, folder, tmp_path
):
    """The next leader finds the end without a listing, and uploads nothing again."""
    writer = _writer(make_node, folder, monkeypatch)
    writer._write()
    end, writer._position = writer._position, None
    monkeypatch.setattr(FolderStore, "names", lambda *_: [])
    monkeypatch.setattr(FolderStore, "folders", lambda _: [])
    monkeypatch.setattr(FolderStore, "create", lambda *_: pytest.fail("it is all there"))
    writer._write()
    assert writer._position[:3] == end[:3]


def test_objects_deleted_by_a_lifecycle_rule_are_stored_again(
    monkeypatch, log, make_writer, folder, caplog
):
    """It deletes the oldest contents, one after the other."""
    monkeypatch.setattr(writer_module, "AUDIT_INTERVAL", -1)
    writer, archive = make_writer(), Archive(str(folder))
    write(log, writer, 3)
    (folder / "generation" / "000001").unlink()
    assert restored(archive, log.stamp) == log.files
    writer._write()
    assert (folder / "generation" / "000001").exists()

    min(folder.glob("000001/log/*")).unlink()
    with pytest.raises(ArchiveError, match="is missing"):
        restored(archive, log.stamp)
    for _ in range(2):
        writer._write()
    assert "lifecycle rule" in caplog.text
    assert restored(archive, log.stamp) == log.files


def test_base_backup_with_a_missing_chunk_is_not_restorable(tmp_path):
    archive, place = Archive(str(tmp_path)), Position(1, Start(5, 1, 4, 1), 5)
    archive.begin(1, place.start)
    archive.put_base(1, BaseBackup("copy", 4, 1, 4, 1, ["app"], [2], 0, 0))
    for number in range(2):
        archive.put(f"000001/data/copy/0-{number:06}", b"")
    assert Generation(archive, 1).can_restore(place)
    archive.store.remove([f"000001/data/copy/0-{0:06}"])
    assert not Generation(archive, 1).can_restore(place)
