"""The base: its files follow the log whatever happens, and members begin from them."""

from __future__ import annotations

import errno
import random
import shutil
import sqlite3
import threading
from contextlib import closing
from unittest.mock import Mock

import pytest

from dqlite_dbapi import Client, connect
from dqlite_dbapi.backup import dump as dump_module
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster, NodeStartError
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.checkpoint.apply import Base, check_database
from dqlite_node.data.log.segments import closed_segments
from tests.support.killed import killed_at
from tests.support.plain import plain

pytestmark = pytest.mark.slow

KEPT = 1 << 20  #: so that the log has many segments, of 256 kB, and is cut soon


def change(connection, chance):
    """Insert, update, delete, VACUUM: what makes a database larger, smaller or other."""
    kind = chance.randrange(6)
    if kind < 3:
        rows = [(chance.randbytes(chance.randrange(3000)),) for _ in range(chance.randrange(60))]
        connection.executemany("INSERT INTO t (b) VALUES (?)", rows)
    elif kind == 3:
        connection.execute(
            "UPDATE t SET b = randomblob(500) WHERE a % 7 = ?", [chance.randrange(7)]
        )
    elif kind == 4:
        connection.execute("DELETE FROM t WHERE a % 3 = ?", [chance.randrange(3)])
    connection.commit()
    if kind == 5:
        connection.autocommit = True
        connection.execute("VACUUM")
        connection.autocommit = False


def fill(member, count, databases=("app", "other")):
    """Make so many changes in each database."""
    chance = random.Random(1)
    for name in databases:
        with closing(connect([member.address], name)) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b)")
            connection.commit()
            for _ in range(count):
                change(connection, chance)


def rows(path):
    """What SQLite reads from a file, which has to be intact."""
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return connection.execute("SELECT * FROM t").fetchall()


@pytest.fixture
def directory(make_node):
    """That of a stopped member without a base, whose log is whole and has several segments."""
    with (
        make_node(kept_log=8 * KEPT) as member,
        closing(connect([member.address], "app", autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        for _ in range(6):
            connection.execute(
                "WITH n (a) AS (SELECT value FROM json_each(json_array(1, 2, 3, 4, 5, 6, 7, 8, 9)))"
                " INSERT INTO t (b) SELECT randomblob(9000) FROM n, n AS m"
            )
        connection.execute("DELETE FROM t WHERE a % 2")
        connection.execute("VACUUM")
    shutil.rmtree(member.data_dir / "base", ignore_errors=True)
    segments = closed_segments(member.data_dir)
    assert segments[0].first == 1, "the log was cut"
    assert len(segments) > 2
    return member.data_dir


def files(directory):
    return {path.name: path.read_bytes() for path in (directory / "base").iterdir()}


def follow(directory):
    """Bring the base up to all closed segments, one after the other."""
    base = Base(directory)
    base.repair()
    for segment in closed_segments(directory):
        base.follow(segment.last, lag=0)


def test_checkpointed_files_have_the_same_rows_as_the_member(make_node, eventually, tmp_path):
    """The files and the last entries in the log together give the databases."""
    with make_node(kept_log=KEPT) as member:
        fill(member, 60)
        expected = {}
        for name in ("app", "other"):
            dump([member.address], tmp_path / name, name)
            expected[name] = rows(tmp_path / name)
        eventually(lambda: closed_segments(member.data_dir)[0].first > 1)  # the log was cut
    follow(member.data_dir)  # what the member has closed when it stopped
    mark = Base(member.data_dir).checkpoint
    assert sorted(mark.databases) == ["app", "other"]
    for place, name in enumerate(mark.databases):
        assert rows(member.data_dir / "base" / str(place)) == expected[name]
    with make_node(kept_log=KEPT, node_id=None) as again:
        for name in ("app", "other"):
            with closing(connect([again.address], name)) as connection:
                assert connection.execute("SELECT * FROM t").fetchall() == expected[name]


def test_small_checkpoints_repeat_until_the_log_is_within_its_limit(directory, monkeypatch):
    """As with large databases, for which much of the log may be left."""
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    sizes = {each.last: each.path.stat().st_size for each in closed_segments(directory)}
    kept = sum(sizes.values()) // 2
    base = Base(directory, kept)
    while base.follow(max(sizes)):
        pass
    left = [size for last, size in sizes.items() if last > base.checkpoint.index]
    assert sum(left) <= kept * 5 // 4 + left[0]


def test_checkpoint_waits_for_enough_log_and_then_applies_all_of_it(directory):
    segments = closed_segments(directory)
    base = Base(directory, sum(each.weight for each in segments))
    assert not base.follow(segments[-2].last)
    assert base.follow(segments[-1].last)
    assert base.checkpoint.index == segments[-1].last


def test_repair_completes_a_failed_checkpoint_even_after_a_shorter_one(directory, monkeypatch):
    """The files have parts of what came later, so the next start has to go on up to there."""
    first, *_, last = [each.last for each in closed_segments(directory)]
    base = Base(directory)
    no_space = OSError(errno.ENOSPC, "No space left on device")
    with monkeypatch.context() as patch:
        patch.setattr(base_module.DatabaseFile, "resize", Mock(side_effect=no_space))
        with pytest.raises(OSError, match="No space"):
            base.follow(last, lag=0)
    assert base.follow(first, lag=0)
    base.repair()
    assert base.checkpoint.index == last
    assert rows(directory / "base" / "0")


def test_checkpoint_killed_at_any_system_call_gives_the_same_files_on_retry(
    directory, monkeypatch, tmp_path
):
    """After each, the base is brought up to the same files as without it."""
    for name in ("fsync", "fdatasync"):  # they still count as calls
        monkeypatch.setattr(base_module.os, name, lambda _file: None)
    whole = tmp_path / "whole"
    shutil.copytree(directory, whole)
    follow(whole)
    expected = files(whole)
    names = ("pwrite", "ftruncate", "fsync", "fdatasync", "open", "rename", "replace", "mkdir")
    calls = [(base_module.os, name) for name in names]
    number, is_done = 0, False
    while not is_done:
        number += max(number // 9, 1)
        tried = tmp_path / "tried"
        shutil.copytree(directory, tried)
        with killed_at(number, calls, monkeypatch):
            follow(tried)
            is_done = True
        follow(tried)
        assert files(tried) == expected, f"killed before call {number}"
        shutil.rmtree(tried)
    assert number > 50


def test_dump_during_writes_is_consistent_and_current(make_node, eventually, monkeypatch, tmp_path):
    """It has all that was written before, and whole transactions."""
    monkeypatch.setattr(dump_module, "_LARGE", 0)
    stop, written = threading.Event(), 0

    def write(address):
        nonlocal written
        with closing(connect([address], "app")) as connection:
            while not stop.is_set():
                connection.execute("UPDATE t SET b = ? WHERE a = 1", [written + 1])
                connection.execute("INSERT INTO t (b) VALUES (randomblob(9000))")
                connection.execute("UPDATE t SET b = ? WHERE a = 2", [written + 1])
                connection.commit()
                written += 1

    with make_node(kept_log=KEPT) as member:
        with closing(connect([member.address], "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
            connection.execute("INSERT INTO t VALUES (1, 0), (2, 0)")
        writer = threading.Thread(target=write, args=[member.address])
        writer.start()
        try:
            eventually(lambda: "app" in Base(member.data_dir).checkpoint.databases)
            for number in range(3):
                before = written
                dump([member.address], tmp_path / str(number), "app", check=True)
                (_, first), (_, second), *_ = rows(tmp_path / str(number))
                assert first == second >= before
        finally:
            stop.set()
            writer.join()


def test_dump_resumes_from_another_member_when_its_source_is_killed(
    monkeypatch, eventually, tmp_path
):
    """What it has from the one that was killed is not copied again."""
    monkeypatch.setattr(dump_module, "_LARGE", 0)
    with LocalCluster(3, kept_log=KEPT) as cluster:
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
            for _ in range(80):
                connection.execute("INSERT INTO t (b) VALUES (randomblob(100000))")
            expected = connection.execute("SELECT * FROM t").fetchall()
        first, second = {0, 1, 2} - {cluster.leader_index()}
        eventually(
            lambda: all(Base(each.data_dir).checkpoint.index > 70 for each in cluster.members)
        )
        cluster.kill(first)
        received = []

        def kill(done, total):
            received.append(done)
            if done > total / 2 and cluster.members[second].is_running:
                cluster.kill(second)
                cluster.members[first].start()

        copied = dump(cluster.addresses, tmp_path / "copy", "app", check=True, progress=kill)
        assert copied.address != cluster.addresses[second]
        assert received == sorted(received)
        assert rows(tmp_path / "copy") == expected


def test_damaged_page_prevents_the_start_until_the_damage_is_accepted(make_node):
    """And can be accepted, where nobody else has the data."""
    with make_node(kept_log=KEPT) as member:
        fill(member, 60, databases=["app"])
    follow(member.data_dir)
    Base(member.data_dir, kept_log=0).drop_segments()  # from a whole log, it would be made again
    path = member.data_dir / "base" / "0"
    content = bytearray(path.read_bytes())
    content[-100:] = bytes(100)
    path.write_bytes(content)
    with pytest.raises(NodeStartError):
        make_node(node_id=None).start()
    assert len(Base(member.data_dir).accept_damage()) == 1
    with make_node(node_id=None) as again, Client(again.address) as client:
        assert client.databases()["app"] == len(content)


def test_snapshot_check_accepts_new_sql_syntax_but_not_a_damaged_schema(make_node, tmp_path):
    """It tells newer syntax from a damaged definition, which Python's SQLite may not."""
    with make_node() as member, closing(connect([member.address], "app")) as connection:
        connection.executescript("CREATE TABLE t (a CHECK (a < 1_000)); INSERT INTO t VALUES (1)")
        dump(connection, path := tmp_path / "a copy?.db")
    check_database(path, path)
    path.write_bytes(path.read_bytes().replace(b"1_000", b"1_00_"))
    with pytest.raises(NodeStartError, match="is damaged: malformed database schema"):
        check_database(path, path)


def test_directory_with_libdqlite_snapshots_is_converted_with_all_rows(make_node, eventually):
    """As older versions, and other programs, leave them: compressed."""
    with (
        make_node(launcher=plain()) as member,
        closing(connect([member.address], "app", autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        connection.execute("CREATE VIEW newer_than_python AS SELECT sum(a ORDER BY b) FROM t")
        for _ in range(1100):
            connection.execute("INSERT INTO t (b) VALUES (randomblob(100))")
        expected = connection.execute("SELECT * FROM t").fetchall()
        eventually(lambda: list(member.data_dir.glob("snapshot-*.meta")))
    for _ in range(2):
        with (
            make_node(node_id=None) as again,
            closing(connect([again.address], "app", autocommit=True)) as connection,
        ):
            assert connection.execute("SELECT * FROM t").fetchall() == expected
            connection.execute("UPDATE t SET b = 1 WHERE a = 1")
            expected[0] = (1, 1)
        assert not list(member.data_dir.glob("snapshot-*"))
