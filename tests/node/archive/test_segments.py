"""Going back across transactions that have several entries, in logs that the tests make up."""

from __future__ import annotations

import json
import sys
from contextlib import closing

import pytest
from click.testing import CliRunner

from dqlite_dbapi.wire.log import PAGE, Kind
from dqlite_node.archive import writer as writer_module
from dqlite_node.archive.base_backups import remove_older
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Start
from dqlite_node.archive.restore_points import Stamp
from dqlite_node.cli.history import history as history_command
from dqlite_node.data.base.database_file import DatabaseFile
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.directory.contents import START_SPACE, DiskSpace
from dqlite_node.data.history import old_pages, retention
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.database_builder import Builder, Survey
from dqlite_node.restore.history_reader import TOO_OLD
from dqlite_node.restore.output_files import RestoreFiles
from dqlite_node.restore.restore import survey, try_each
from tests.node.archive.made_up import (
    FIRST_STAMP,
    Log,
    base_of,
    check,
    follow,
    member,
    restored,
    store_base,
)
from tests.support.allocations import allocates_less_than
from tests.support.killed import killed_at

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(base_module.os, name, lambda _file: None)


@pytest.fixture
def small(monkeypatch):
    """Steps of one segment or transaction, which are large from some pages on."""
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    monkeypatch.setattr(old_pages, "MAX_UNCHUNKED", 8 * PAGE)
    monkeypatch.setattr(old_pages, "CHUNK_PAGES", 3)
    monkeypatch.setattr(old_pages, "_READ_SIZE", 100)
    monkeypatch.setattr(retention, "LARGE_UNDO", 16 * PAGE)


def test_every_restore_point_is_restored_from_a_member(small, log):
    """Also while a transaction is incomplete, and while the files lack it."""
    base = base_of(log)
    for _ in log.work(8):
        if log.chance.random() < 0.3:
            log.close()
            assert restored(member(log), log.stamp + 1) == log.files
            follow(base, log)
    follow(base, log)
    assert list(log.directory.glob("history/*.parts"))
    check(member(log), log)


def test_every_restore_point_is_restored_from_an_archive(small, log, folder, make_writer):
    """Other leaders go on in the middle of transactions, and store copies of their files there."""
    writer, archive = make_writer(), Archive(str(folder))
    for _ in log.work(8):
        if log.chance.random() < 0.4:
            log.close()
            writer = make_writer() if log.chance.random() < 0.5 else writer
            writer._write()
            assert restored(archive, log.stamp + 1) == log.files
            follow(writer._checkpointer.base, log)
            if writer._checkpointer.base.checkpoint.index:
                store_base(log, writer)
    writer._write()
    assert archive.generations() == [1]
    assert len(Generation(archive, 1).bases) > 2
    check(archive, log)
    middle = (FIRST_STAMP + log.stamp) // 2
    remove_older(archive, middle / 1e6)
    assert archive.check()
    check(archive, log, middle)


def test_archive_begun_during_a_chunked_transaction_restores_correctly(log, folder, make_writer):
    log.commit("app", 5)
    log.close()
    writer, archive = make_writer(), Archive(str(folder))
    follow(writer._checkpointer.base, log)
    sending = log.send("app", 40)
    for _ in range(5):
        next(sending)
    log.close()
    follow(writer._checkpointer.base, log)
    writer._write()
    place = writer._position
    store_base(log, writer)
    list(sending)
    log.close()
    writer._write()
    assert place.start.first == 2
    check(archive, log)


def test_earlier_releases_refuse_chunks_in_an_archive(log, folder, make_writer):
    """They turn the fourth value of each row into a `Kind`."""
    log.migrate("app", 20)
    log.close()
    make_writer()._write()
    archive = Archive(str(folder))
    rows = [
        row
        for name in archive.store.names("000001/log/")
        for row in json.loads(archive.get(name).partition(b"\n")[0])["transactions"]
    ]
    assert len(rows) == 5
    for row in rows:
        with pytest.raises(ValueError, match="needs a later release"):
            Kind(row[3])


def test_large_transaction_is_listed_once_in_the_history(log, folder, make_writer):
    """An abandoned one is none."""
    log.commit("app", 5)
    next(log.send("app", 20))
    log.add("app", {})
    log.migrate("app", 20)
    log.close()
    make_writer()._write()
    expected = [(log.stamp, "app", 0, Kind.LARGE)]
    assert survey(str(folder)).landmarks == Survey.of(member(log).periods(9)).landmarks == expected
    follow(base_of(log), log)
    assert Survey.of(member(log).periods(9)).landmarks == expected
    assert "| large transaction |" in CliRunner().invoke(history_command, [str(folder)]).output


def begin(log, base, size=40):
    """Make a database whose first entries are gone; return a stamp before what follows."""
    log.migrate("app", size)
    log.close()
    follow(base, log)
    base.history.discard()
    log.commit("app", size, 1)
    return log.stamp


@pytest.mark.parametrize("goes_on", [False, True], ids=["start", "further"])
def test_history_survives_a_kill_during_a_large_checkpoint(small, tmp_path, monkeypatch, goes_on):
    """The files have a part of the transaction then. The next attempt may have more entries."""
    calls = [(base_module.os, "rename"), (DatabaseFile, "write"), (base_module, "write_file")]
    for number in range(2, 14, 3):
        log = Log(tmp_path / str(number))
        base = base_of(log)
        since = begin(log, base)
        list(log.send("app", 40, 24))
        log.close()
        with killed_at(number, calls, monkeypatch):
            follow(base, log)
        check(member(log), log, log.stamp - 10)
        log.migrate("app", 20)
        log.close()
        base = base_of(log)
        with monkeypatch.context() as patch:
            patch.setattr(base_module, "BATCH_BYTES", 1 << 30)
            base.follow(log.index, lag=0) if goes_on else base.repair()
        follow(base, log)
        check(member(log), log, since)


def test_default_history_limit_keeps_the_state_before_a_migration(small, log, monkeypatch):
    """It goes when ordinary transactions have filled the history, or many more large ones."""
    monkeypatch.setattr(retention, "MAX_BYTES", 4 * PAGE)
    base = base_of(log)
    since = begin(log, base)
    for size in (45, 45, 90, 45):  # index, backfill, rebuild, VACUUM
        log.migrate("app", size)
        log.close()
        follow(base, log)
    assert restored(member(log), since) == log.states[since]
    for _ in range(10):
        log.migrate("app", 45)
        log.close()
        follow(base, log)
    with pytest.raises(ArchiveError, match=r"10 times the databases' size \(kept_history\)"):
        restored(member(log), since)
    for _ in range(30):
        log.commit("app", 45, 4)
        log.close()
        follow(base, log)
    assert sum(each.stat().st_size for each in log.directory.glob("history/*")) < 5 * PAGE


@pytest.mark.parametrize("place", range(3))
def test_restore_error_names_kept_history_if_any_member_reports_that_limit(place):
    """Members that were copied later have no reason to give; the remedy is with the third."""
    refusals = [TOO_OLD, TOO_OLD]
    refusals.insert(place, f"{TOO_OLD}: it is limited by kept_history")

    def refuse(message):
        raise ArchiveError(message)

    with pytest.raises(ArchiveError, match="kept_history"):
        try_each(refusals, refuse)


def test_transaction_larger_than_the_history_limit_is_reported_as_the_cause(small, log, caplog):
    """The log, `history` and `restore --at` say why; later moments are kept again."""
    base = base_of(log, 30 * PAGE)
    since = begin(log, base)
    log.migrate("app", 40)
    log.close()
    base.follow(log.index, lag=0)
    why = "a large transaction replaced"
    assert why in caplog.text
    with pytest.raises(ArchiveError, match=f"does not reach back so far: {why}.*kept_history"):
        restored(member(log), since)
    shown = CliRunner().invoke(history_command, [str(log.directory)]).output
    assert f"earlier times cannot be restored: {why}" in shown
    since = log.stamp
    log.commit("app", 40, 2)
    log.close()
    follow(base, log)
    check(member(log), log, since)


def test_oldest_history_is_deleted_as_the_disk_fills(small, log, monkeypatch, caplog):
    base, moments = base_of(log), []
    begin(log, base)
    for _ in range(3):
        moments.append(log.stamp)
        log.migrate("app", 40)
        log.close()
        follow(base, log)
    monkeypatch.setattr(DiskSpace, "is_enough", property(lambda space: space.free > space.limit))
    space = DiskSpace(START_SPACE + 10 * PAGE, START_SPACE)
    monkeypatch.setattr(retention, "disk_space", lambda *_: space)
    base.history.reclaim_space()
    assert "no longer reaches back before a large transaction" in caplog.text
    with pytest.raises(ArchiveError, match="was too full"):
        restored(member(log), moments[0])
    assert restored(member(log), moments[2]) == log.states[moments[2]]


@pytest.mark.parametrize("damage", ["cut", "flipped", "zeros"])
def test_damage_in_a_large_undo_file_fails_the_restore(small, log, damage):
    base = base_of(log)
    since = begin(log, base)
    log.migrate("app", 40)
    log.close()
    follow(base, log)
    (path,) = log.directory.glob("history/*.before")
    content = path.read_bytes()
    second = 12 + int.from_bytes(content[8:12], "little")
    path.write_bytes(
        {
            "cut": content[:second],
            "flipped": content[:-99] + bytes([content[-99] ^ 1]) + content[-98:],
            "zeros": content[:second] + bytes(PAGE) + content[second + PAGE :],
        }[damage]
    )
    with pytest.raises(ArchiveError, match="is damaged"):
        restored(member(log), since)


def test_restore_fails_for_a_page_that_was_damaged_before_it_entered_the_history(log):
    base = base_of(log)
    since = begin(log, base)
    with (base.folder / "0").open("r+b") as file:
        file.seek(6 * PAGE)
        file.write(b"damage")
    log.migrate("app", 40)
    log.close()
    follow(base, log)
    with pytest.raises(ArchiveError, match="page 7 of database 'app' was damaged"):
        restored(member(log), since)


@pytest.mark.parametrize("name", ["base/mark", "history/all.clock"])
def test_restore_tolerates_a_file_that_is_replaced_while_it_is_read(log, monkeypatch, name):
    """That happens for each segment of a large transaction. The reader gets the longer end."""
    base = base_of(log)
    begin(log, base)
    log.close()
    follow(base, log)
    ends, read = {name: b"of the next one"}, LocalFiles.read
    monkeypatch.setattr(LocalFiles, "read", lambda *at: read(*at) + ends.pop(at[1], b""))
    assert restored(member(log), log.stamp) == log.files
    assert not ends


@pytest.mark.release
def test_memory_does_not_grow_with_the_transaction(log, folder, make_writer, tmp_path, monkeypatch):
    """With all buffers at a sixteenth, 16 MB stand for 256."""
    for name in (
        "restore.database_builder.MAX_BUFFERED",
        "restore.database_builder.BATCH_PAGES",
        "data.history.log_scan.BATCH_BYTES",
        "archive.objects.PREFETCH_BYTES",
        "archive.writer.MAX_BYTES",
        "data.checkpoint.apply.BATCH_BYTES",
        "data.history.old_pages.CHUNK_PAGES",
        "data.history.old_pages._READ_SIZE",
        "data.history.old_pages.MAX_UNCHUNKED",
        "data.history.retention.LARGE_UNDO",
        "data.log.reader._READ_SIZE",
        "data.base.reader.READ_SIZE",
    ):
        module, _, constant = f"dqlite_node.{name}".rpartition(".")
        monkeypatch.setattr(
            sys.modules[module], constant, getattr(sys.modules[module], constant) // 16
        )
    monkeypatch.setattr(writer_module, "MAX_LARGE", 32 * PAGE)
    log.part, log.segment = 32, 128
    for _ in range(2):
        before = log.stamp
        log.migrate("app", 4000)
    log.close()
    writer = make_writer()
    with allocates_less_than(8 << 20):
        follow(writer._checkpointer.base, log)
        Archive(str(folder)).begin(1, Start(1, FIRST_STAMP, 0, 0))
        writer._write()
        for source in (member(log), Archive(str(folder))):
            with closing(RestoreFiles(tmp_path)) as files:
                source.restore(Stamp(before), Builder(files.open_sink, files.drop_sink, tmp_path))
            with files.paths["app"].open("rb") as written:
                assert all(written.read(PAGE) == page for page in log.states[before]["app"])
