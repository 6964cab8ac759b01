"""Which generation a leader writes."""

from __future__ import annotations

import logging
import threading
import time

import pytest

from dqlite_dbapi.wire.log import Transaction
from dqlite_node.archive.archive import Archive, Place, Start
from dqlite_node.archive.writer import ArchiveWriter
from dqlite_node.data.part import PAGE, Part
from dqlite_node.errors import ArchiveError
from dqlite_node.process import libdqlite
from dqlite_node.process.base_keeper import BaseKeeper


def test_a_new_cluster_whose_clock_is_behind(monkeypatch, make_node, tmp_path):
    """One that was founded by mistake does not hide the end of the lost one."""
    monkeypatch.setattr(libdqlite, "committed", lambda: 0)
    settings, archive = make_node(archive=tmp_path)._settings, Archive(str(tmp_path))
    ended_at = round(time.time() * 1e6) + 600_000_000
    archive.begin(1, Start(1, 1, 0, 0))
    last = Transaction("app", {1: memoryview(bytes(PAGE))}, 1, 5, ended_at)
    archive.put(f"000001/log/{5:016}", *Part(5, 5, [last], {"bytes": 0, "parts": 0}).encode())
    ArchiveWriter(settings, BaseKeeper(settings, threading.Event()))._write()
    assert archive.start(2).at > ended_at


def test_a_store_that_fails_again_and_again(monkeypatch, make_node, tmp_path, caplog):
    """The writer looks for its place each time, but does not fill the log with that."""
    monkeypatch.setattr(libdqlite, "committed", lambda: 0)
    caplog.set_level(logging.INFO, "dqlite_node")
    settings = make_node(archive=tmp_path)._settings
    Archive(str(tmp_path)).begin(1, Start(1, 1, 0, 0))
    writer = ArchiveWriter(settings, BaseKeeper(settings, threading.Event()))
    for _ in range(3):
        writer._write()
        writer._place = None  # as after each error
    assert len(caplog.records) == 1


def test_two_clusters_in_one_archive(monkeypatch, make_node, tmp_path):
    """The first one leaves it to the second, and says so."""
    monkeypatch.setattr(libdqlite, "committed", lambda: 0)
    settings, archive = make_node(archive=tmp_path)._settings, Archive(str(tmp_path))
    writer = ArchiveWriter(settings, BaseKeeper(settings, threading.Event()))
    start = Start(5, 1, 4, 1)
    archive.begin(1, start)
    archive.begin(2, start)
    writer._place = Place(1, start, 5)
    for _ in range(2):
        with pytest.raises(ArchiveError, match="another cluster writes there"):
            writer._write()
        writer._place = None  # as after each error
    assert archive.generations() == [1, 2]
