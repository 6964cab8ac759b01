"""Members go back in time by themselves: in their directory, and while they run."""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
import time
from contextlib import closing
from itertools import pairwise

import pytest

from dqlite_dbapi import connect
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import restore
from dqlite_node import Node
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.history import store as history_module
from dqlite_node.data.history.store import History
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.errors import ArchiveError
from dqlite_node.local_cluster import reserve_port
from dqlite_node.restore.restore import restore_file, survey
from dqlite_node.settings import Settings
from tests.node.data.checkpoint.test_apply import change
from tests.support.killed import killed_at
from tests.support.plain import plain
from tests.support.processes import file_sizes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEPT = 1 << 20  #: so that the log has many segments, of 256 kB, and is cut soon


def rows(path):
    """What SQLite reads from a file, which has to be intact."""
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return connection.execute("SELECT a, b FROM t ORDER BY a").fetchall()


def write_and_read(address, changes, every):
    """Change a database, and return what was read at some moments, with their times."""
    chance, moments = random.Random(7), []
    with closing(connect([address], "app")) as connection:
        connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        connection.commit()
        for number in range(changes):
            change(connection, chance)
            if number % every == 0:
                found = connection.execute("SELECT a, b FROM t ORDER BY a").fetchall()
                connection.commit()
                moments.append((time.time(), found))
    return moments


def update_one_row_and_read(address, changes, every):
    """Like `write_and_read`, with small commits, of which about 60 fill a segment."""
    moments = []
    with closing(connect([address], "app", autocommit=True)) as connection:
        for number in range(changes):
            connection.execute("REPLACE INTO t VALUES (-1, ?)", [number])
            if number % every == 0:
                found = connection.execute("SELECT a, b FROM t ORDER BY a").fetchall()
                moments.append((time.time(), found))
    return moments


def write_until_undo_file(member):
    """The first checkpoint leaves none, and on a fast machine it covers all earlier writes."""
    with closing(connect([member.address], "app", autocommit=True)) as connection:
        connection.execute("CREATE TABLE filler AS SELECT 0 AS a")

        def has_undo_file():
            connection.execute("UPDATE filler SET a = randomblob(100000)")
            return any(member.data_dir.glob("history/*.before"))

        wait_until(has_undo_file, 60, pause=0.05)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A stopped member without files or history, whose log is whole, and moments in it."""
    directory = tmp_path_factory.mktemp("history")
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
        with Node(address, directory, 1, kept_log=8 * KEPT) as member:
            moments = write_and_read(address, 61, 10)
    for name in ("base", "history"):
        shutil.rmtree(member.data_dir / name, ignore_errors=True)
    segments = closed_segments(member.data_dir)
    assert segments[0].first == 1, "the log was cut"
    assert len(segments) > 3
    return member.data_dir, moments


@pytest.fixture
def stopped(original, tmp_path):
    """A copy of `original`."""
    return shutil.copytree(original[0], tmp_path / "member"), original[1]


def test_restore_gives_the_rows_that_existed_at_each_point_in_time(make_node, tmp_path):
    """From the directory and from the running member, also when the log was cut long ago."""
    with make_node(kept_log=KEPT) as member:
        moments = write_and_read(member.address, 121, 30)
        write_until_undo_file(member)
        options = parse([member.address], "app")
        for source in (options, str(member.data_dir)):
            for number, (moment, expected) in enumerate(moments):
                restore_file(source, "app", tmp_path / str(number), moment)
                assert rows(tmp_path / str(number)) == expected, (source, number)
    restore_file(str(member.data_dir), None, tmp_path / "last", time.time())
    assert len(moments) == 5


def test_restore_to_now_includes_the_newest_commit(cluster, database, tmp_path):
    """Followers give the copy, and may get a commit later than the client its answer."""
    options = parse(cluster.addresses, database)
    with closing(connect(cluster.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a, b)")
        for number in range(10):
            connection.execute("INSERT INTO t VALUES (?, 0)", [number])
            restore_file(options, database, tmp_path / "then", time.time())
            assert len(rows(tmp_path / "then")) == number + 1


def test_state_after_each_large_transaction_is_restorable(make_node, eventually, tmp_path):
    """Their segments are kept as they are, since little would be saved."""
    with make_node(kept_log=KEPT) as member:
        moments = []
        with closing(connect([member.address], "app")) as connection:
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
            for number in range(10):
                new = [(number * 1000 + each, "x" * 400) for each in range(1000)]
                connection.executemany("INSERT INTO t VALUES (?, ?)", new)
                connection.execute("DELETE FROM t WHERE a < ?", [number * 300])
                connection.commit()
                found = connection.execute("SELECT * FROM t ORDER BY a").fetchall()
                connection.commit()
                moments.append((time.time(), found))
        eventually(lambda: list((member.data_dir / "history").glob("*.segment")))
        assert len(survey(str(member.data_dir)).landmarks) == 9
    for moment, expected in moments:
        restore_file(str(member.data_dir), "app", tmp_path / "then", moment)
        assert rows(tmp_path / "then") == expected


def test_history_survives_a_restart(make_node, tmp_path):
    with make_node(kept_log=KEPT) as member:
        moments = write_and_read(member.address, 90, 30)
        write_until_undo_file(member)
    with make_node(kept_log=KEPT, node_id=None) as again:
        with closing(connect([again.address], "app", autocommit=True)) as connection:
            connection.execute("DROP TABLE t")
        for moment, expected in moments:
            restore_file(str(again.data_dir), "app", tmp_path / "then", moment)
            assert rows(tmp_path / "then") == expected


@pytest.mark.release
def test_history_stays_within_its_size_limit(make_node, eventually, tmp_path):
    limit = 300_000
    with make_node(kept_log=KEPT, kept_history=limit) as member:
        folder = member.data_dir / "history"
        base = Base(member.data_dir)
        moments = write_and_read(member.address, 150, 1)
        # An undo file for those changes may exceed the limit by itself. The second round's cannot.
        for _ in range(2):
            moments += update_one_row_and_read(member.address, 150, 10)
            eventually(lambda: base.checkpoint.index == closed_segments(member.data_dir)[-1].last)
        eventually(lambda: closed_segments(member.data_dir)[0].first > 1)
        eventually(lambda: list(folder.glob("*.before")))
        eventually(lambda: sum(files := file_sizes(folder).values()) <= limit + max(files))
        with pytest.raises(ArchiveError, match="does not reach back"):
            restore_file(str(member.data_dir), "app", tmp_path / "then", moments[0][0])
    first, last = survey(str(member.data_dir)).spans[0]
    inside = [each for each in moments if first / 1e6 <= each[0] <= last / 1e6]
    restore_file(str(member.data_dir), "app", tmp_path / "then", inside[0][0])
    assert rows(tmp_path / "then") == inside[0][1]


def test_kept_history_of_zero_disables_the_history(make_node):
    with make_node(kept_log=KEPT, kept_history=0) as member:
        write_and_read(member.address, 100, 100)
        assert not (member.data_dir / "history").exists()


def test_bulk_deletes_bulk_updates_and_dropped_tables_become_landmarks(make_node):
    """Rows that were deleted or updated, with their number, and dropped tables."""
    with make_node() as member, closing(connect([member.address], "app")) as connection:
        connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        connection.executemany("INSERT INTO t (b) VALUES (?)", [("x",)] * 100)
        connection.commit()
        connection.execute("DELETE FROM t WHERE a <= 30")
        connection.execute("DELETE FROM t WHERE a <= 60")
        connection.commit()
        connection.execute("DELETE FROM t")
        connection.rollback()
        connection.execute("UPDATE t SET b = 'y'")
        connection.commit()
        connection.execute("DELETE FROM t WHERE a = 61")
        connection.commit()
        connection.execute("DROP TABLE t")
        connection.commit()
        with closing(sqlite3.connect(":memory:")) as source:
            restore(parse([member.address], "app"), source, batch=9)  # drops a table of its own
        found = [(each.rows, each.kind.name) for each in survey(str(member.data_dir)).landmarks]
    assert found == [(60, "DELETED"), (40, "UPDATED"), (0, "DROPPED")]


def test_history_survives_kills_while_it_is_written(make_node, monkeypatch, tmp_path):
    """After each system call, the next start goes on, and the history is right or gone."""
    with make_node(kept_log=8 * KEPT) as member:
        moments = write_and_read(member.address, 60, 10)
    settings = Settings(member.address, member.address, str(member.data_dir), 1, 1)
    calls = [(history_module.os, name) for name in ("fsync", "pread")]
    number, is_done = 0, False
    while not is_done:
        number += max(number, 1)
        base = Base(member.data_dir, 0, history_module.History.of(settings))
        with killed_at(number, calls, monkeypatch):
            base.repair()
            last = base.last_entry
            while base.follow(last, lag=0):
                base.drop_segments()
            is_done = True
    for moment, expected in moments:
        restore_file(str(member.data_dir), "app", tmp_path / "then", moment)
        assert rows(tmp_path / "then") == expected
    assert not list((member.data_dir / "history").glob(".*"))


def test_restore_reads_several_open_segments(stopped, tmp_path):
    """As a kill may leave it: the next one has the newest transactions."""
    directory, moments = stopped
    for number, segment in enumerate(closed_segments(directory)[-2:], 1):
        segment.path.rename(directory / f"open-{number}")
    restore_file(str(directory), "app", tmp_path / "then", time.time())
    assert rows(tmp_path / "then") == moments[-1][1]


def test_restore_is_correct_during_an_unfinished_checkpoint(stopped, monkeypatch, tmp_path):
    """Its old pages are there before the files change."""
    directory, _ = stopped
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    base = Base(directory, 0, History(directory, None, 0))
    last = base.last_entry
    while "app" not in base.checkpoint.databases:
        base.follow(last, lag=0)
    moment, place = base.checkpoint.at / 1e6, base.checkpoint.databases.index("app")
    shutil.copy(directory / "base" / str(place), tmp_path / "expected")
    base.follow(last, lag=0)
    base.drop_segments()
    min((directory / "history").glob("*.log")).unlink()  # or the log alone would do
    with killed_at(1, [(base_module, "write_file")], monkeypatch):
        base.follow(last, lag=0)
    assert list((directory / "history").glob(f"{base.checkpoint.index:016}-*.before"))
    restore_file(str(directory), "app", tmp_path / "then", moment)
    assert rows(tmp_path / "then") == rows(tmp_path / "expected")
    with killed_at(2, [(base_module, "write_file")], monkeypatch):
        base.follow(last, lag=0)
    base.repair()
    assert survey(str(directory)).spans[0][0] <= moment * 1e6


def test_a_recovery_keeps_the_history(stopped, monkeypatch, tmp_path):
    """It brings the files up to date, as a start does."""
    directory, moments = stopped
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    base = Base(directory, 0, History(directory, None, 0))
    base.follow(base.last_entry, lag=0)
    first = base.checkpoint
    base.drop_segments()
    min((directory / "history").glob("*.log")).unlink()  # or the log alone would do
    base.note_committed(base.last_entry)
    with Recovery([directory], print) as recovery:
        recovery.carry_out(recovery.prepare())
    assert Base(directory).checkpoint.index > first.index
    later = [each for each in moments if each[0] * 1e6 > first.at]
    assert len(later) > 2
    for moment, expected in later:
        restore_file(str(directory), "app", tmp_path / "then", moment)
        assert rows(tmp_path / "then") == expected


def test_listing_the_history_reads_only_the_oldest_undo_file(stopped, monkeypatch):
    """The oldest: all of them together may have a gigabyte."""
    directory, _ = stopped
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    base = Base(directory, 0, History(directory, None, 0))
    while base.follow(base.last_entry, lag=0):
        base.drop_segments()
    min((directory / "history").glob("*.log")).unlink()  # or the log alone would do
    names, read = [], LocalFiles.read
    monkeypatch.setattr(
        LocalFiles,
        "read",
        lambda files, name, *part: names.append(name) or read(files, name, *part),
    )
    assert survey(str(directory)).spans[0][0] < base.checkpoint.at
    steps = sorted((directory / "history").glob("*.before"))
    assert len(steps) > 1
    assert [name for name in names if "before" in name] == [f"history/{steps[0].name}"]


def test_history_never_blocks_log_compaction_and_yields_disk_space(stopped, monkeypatch):
    """Its log is cut, and its disk has room, whatever becomes of the history."""
    directory, _ = stopped
    folder = directory / "history"
    monkeypatch.setattr(history_module, "MAX_FILES", 3)
    base = Base(directory, 0, History(directory, None, 0))
    while base.follow(base.last_entry, lag=0):
        pass
    segments = closed_segments(directory)
    os.truncate(segments[0].path, 0)
    base.drop_segments()
    assert len(closed_segments(directory)) == 0
    assert len(list(folder.iterdir())) == 3
    Base(directory, 0, History(directory, None, 2**60)).follow(0)
    assert [each.name for each in folder.iterdir()] == [history_module.LIMIT]


def test_history_files_are_fsynced_in_small_pieces(stopped, monkeypatch):
    """Other files on the same disk are written in small pieces."""
    directory, _ = stopped
    sizes, sync = [0], os.fsync

    def counted(file):
        if "/history/." in os.readlink(f"/proc/self/fd/{file}"):
            sizes.append(os.fstat(file).st_size)
        sync(file)

    monkeypatch.setattr(history_module.os, "fsync", counted)
    monkeypatch.setattr(history_module, "SYNC_BYTES", 10_000)
    base = Base(directory, 0, History(directory, None, 0))
    base.follow(base.last_entry, lag=0)
    base.drop_segments()
    assert len(sizes) > 10
    assert max(after - before for before, after in pairwise(sizes)) <= 10_000


@pytest.mark.release
@pytest.mark.parametrize("changes", [50, 1100], ids=["log", "snapshot"])
def test_times_before_the_first_timestamped_commit_are_refused(
    make_node, eventually, tmp_path, changes
):
    """Its last state comes back, and no other one is taken for that of a moment."""
    with (
        make_node(launcher=plain()) as member,
        closing(connect([member.address], "app", autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        for _ in range(changes):
            connection.execute("INSERT INTO t (b) VALUES (randomblob(100))")
        eventually(lambda: any(member.data_dir.glob("snapshot-*.meta")) == (changes > 1024))
        before = time.time()
        connection.execute("DELETE FROM t WHERE a < 9")
    with (
        make_node(node_id=None) as again,
        closing(connect([again.address], "app", autocommit=True)) as connection,
    ):
        connection.execute("INSERT INTO t (b) VALUES (1)")
        expected, after = connection.execute("SELECT a, b FROM t").fetchall(), time.time()
        connection.execute("DELETE FROM t")
        for source in (parse([again.address], "app"), str(again.data_dir)):
            restore_file(source, "app", tmp_path / "then", after)
            assert rows(tmp_path / "then") == expected
            with pytest.raises(ArchiveError):
                restore_file(source, "app", tmp_path / "then", before)
