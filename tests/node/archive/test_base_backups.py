"""Copies of the databases, which take long if they are large."""

from __future__ import annotations

import threading
from itertools import count, repeat

import pytest

from dqlite_node.archive import base_backups
from dqlite_node.archive.base_backups import Abandoned, BaseBackups, remove_older
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup, Cluster, Position, Previous, Start, Term
from dqlite_node.binding import libdqlite
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.history.clock_jumps import MAX_JUMPS, Jump
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.made_up import follow, restored

pytestmark = pytest.mark.slow


def test_retention_lists_old_segments_in_small_batches(monkeypatch, tmp_path):
    """A week has some hundred thousand parts."""
    archive, listed = Archive(str(tmp_path)), []
    archive.begin(1, Start(1, 1, 0, 0))
    for index in (1500, 2500):
        archive.put_base(1, BaseBackup("", index, index, index, index, [], [], 0, 0))
    (tmp_path / "000001" / "log").mkdir()
    for first in range(1, 5000, 2):
        (tmp_path / "000001" / "log" / f"{first:016}").touch()
    names = archive.store.names
    monkeypatch.setattr(base_backups, "_LIST_BATCH", 100)
    monkeypatch.setattr(archive.store, "names", lambda *at: listed.append(names(*at)) or listed[-1])
    remove_older(archive, 2000 / 1e6)
    assert max(map(len, listed)) <= 1001
    assert names("000001/log/")[0] == f"000001/log/{1501:016}"


def test_retention_keeps_the_last_clock_jumps_before_a_base_backup(tmp_path):
    archive = Archive(str(tmp_path))
    archive.begin(1, Start(1, 1, 0, 0))
    archive.put_base(1, BaseBackup("", 20, 20, 20, 20, [], [], 0, 0))
    archive.put_jumps(1, [Jump(at - 1, at, 0, 0, False) for at in range(2, 30)])
    remove_older(archive, 25 / 1e6)
    assert [each.at for each in Generation(archive, 1).jumps] == list(range(20 - MAX_JUMPS, 30))


def test_incomplete_checkpoint_is_not_stored_as_a_base_backup(monkeypatch, make_node, tmp_path):
    """A step has failed, for example on a full disk: nobody knows the time of the pages."""
    monkeypatch.setattr(libdqlite, "leads", lambda: True)
    node, place = make_node(), Position(1, Start(1, 0, 0, 0), 9)
    keeper = Checkpointer(node._settings, threading.Event())
    keeper.base.folder.mkdir(parents=True)
    (keeper.base.folder / "mark").write_bytes(CheckpointRecord(index=5).up_to(8).to_json())
    archive = Archive(str(tmp_path))
    with pytest.raises(ArchiveError, match=r"checkpoint .* is incomplete"):
        BaseBackups(node._settings, keeper, lambda: place)._store(archive, place)
    assert not Generation(archive, 1).bases


def test_base_backup_is_recorded_only_after_its_log(log, folder, make_writer, monkeypatch):
    monkeypatch.setattr(base_backups, "INTERVAL", 0)
    writer, archive = make_writer(), Archive(str(folder))
    log.commit("app", 2)
    log.close()
    writer._write()
    log.commit("app", 3)
    log.close()
    follow(writer._checkpointer.base, log)  # the files are now one entry ahead of the archive
    polls = count()

    def position():
        assert not archive.names("000001/base/")
        if next(polls) == 10:
            writer._write()
        return writer._position

    BaseBackups(writer._settings, writer._checkpointer, position)._store(archive, writer._position)
    assert Generation(archive, 1).newest_base.index == log.index
    assert Generation(archive, 1).tail.segment.last == log.index
    assert restored(archive, log.stamp) == log.files


def test_base_backup_survives_a_brief_store_failure(monkeypatch, make_node):
    """The writer has no place for a moment then; what counts is whether it finds the same again."""
    monkeypatch.setattr(libdqlite, "leads", lambda: True)
    place, settings = Position(1, Start(1, 0, 0, 0), 5), make_node()._settings
    places = iter([None, place, None, place._replace(generation=2)])
    copies = BaseBackups(settings, Checkpointer(settings, threading.Event()), lambda: next(places))
    assert copies._check(place) == place
    with pytest.raises(Abandoned):
        copies._check(place)
    monkeypatch.setattr(base_backups, "RETRY_TIMEOUT", 0.1)
    places = repeat(None)
    with pytest.raises(Abandoned):
        copies._check(place)


def test_retention_terminates_if_the_store_ignores_deletes(monkeypatch, tmp_path):
    archive, removed = Archive(str(tmp_path)), []
    archive.begin(1, Start(1, 1, 0, 0))
    archive.put_base(1, BaseBackup("", 8, 8, 8, 8, [], [], 0, 0))
    names = [f"000001/log/{first:016}" for first in range(1, 12)]
    for name in names:
        archive.put(name, b"")

    def remove(batch):
        assert not set(batch) & set(removed)
        removed.extend(batch)

    monkeypatch.setattr(base_backups, "_LIST_BATCH", 3)
    monkeypatch.setattr(archive.store, "remove", remove)
    remove_older(archive, 10 / 1e6)
    assert removed == names[:8]


def archive_with_terms(folder, founders):
    archive, start = Archive(str(folder)), Start(1, 1, 0, 0)
    archive.begin(1, start)
    for number, founder in enumerate(founders):
        archive.put_term(1, Term(number, Cluster((founder,), founder), start, Previous()))
    return archive


def test_retention_reads_few_terms_if_it_may_not_delete(folder, requests, monkeypatch):
    def refuse(_names):
        raise ArchiveError("Access Denied")

    archive = archive_with_terms(folder, [1] * 40)
    monkeypatch.setattr(archive.store, "remove", refuse)
    with pytest.raises(ArchiveError, match="Access Denied"):
        remove_older(archive, 1)
    assert len([name for kind, name in requests if kind == "read" and "/term/" in name]) <= 10


def test_retention_keeps_the_last_term_of_each_of_many_owners(folder):
    archive = archive_with_terms(folder, [*range(1, 11), *[11] * 20, *[12] * 20])
    owners = Generation(archive, 1).owners
    remove_older(archive, 1)
    assert Generation(archive, 1).owners == owners
    assert len(archive.names("000001/term/")) == 11 + base_backups.KEPT_TERMS
