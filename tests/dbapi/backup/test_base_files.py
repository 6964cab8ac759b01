"""A large dump succeeds whatever is written meanwhile."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import ConnectionLost, OperationalError, connect
from dqlite_dbapi.backup import base_files, dump
from dqlite_dbapi.snapshot import snapshot
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from tests.support.launchers import with_constants
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS = "SELECT * FROM t"


@pytest.fixture(scope="module")
def member():
    launcher = with_constants({"data.checkpoint.checkpointer.LEASE_FACTOR": 1})
    with LocalCluster(1, kept_log=1 << 20, launcher=launcher) as cluster:
        yield cluster.members[0]


@pytest.fixture
def db(member, database, monkeypatch):
    monkeypatch.setattr(dump, "_LARGE", 0)
    with closing(connect(member.address, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t AS SELECT randomblob(300000) AS b")
        checkpoint(member, connection)
        yield connection


def checkpoint(member, db):
    """Write until the member's file has all that is committed now."""
    ((entry,),) = db.execute("SELECT dqlite_index()")
    write_until(db, lambda: Base(member.data_dir).checkpoint.index >= entry)


def write_until(db, is_done):
    change = "UPDATE t SET b = randomblob(300000) WHERE rowid = 1"
    wait_until(lambda: db.execute(change) and is_done(), 60, pause=0.05)


def assert_is_copied(db, path, progress=None):
    with snapshot(db, path=path / "copy.db", progress=progress) as copy:
        assert copy.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert copy.execute(ROWS).fetchall() == db.execute(ROWS).fetchall()


@pytest.mark.parametrize("fits_a_stream", [True, False])
def test_copy_falls_back_to_a_stream_or_fails_if_the_log_is_compacted(
    member, db, tmp_path, monkeypatch, fits_a_stream
):
    ((entry,),) = db.execute("SELECT dqlite_index()")

    def is_cut():
        return closed_segments(member.data_dir)[0].first > entry + 1

    def cut(*_):
        if not is_cut():
            write_until(db, is_cut)

    if fits_a_stream:
        assert_is_copied(db, tmp_path, cut)
    else:
        monkeypatch.setattr(base_files, "_MAX_DUMP", 0)
        with pytest.raises(OperationalError, match="already deleted log entries"):
            snapshot(db, progress=cut)


def test_copy_succeeds_without_reading_a_log_that_is_too_long(db, tmp_path, monkeypatch):
    monkeypatch.setattr(base_files, "_MAX_LOG", -1)
    monkeypatch.setattr(base_files, "read_segment_at", None)
    assert_is_copied(db, tmp_path)


def test_resumed_copy_is_correct_after_the_file_has_grown(member, db, tmp_path, monkeypatch):
    db.execute("INSERT INTO t VALUES (randomblob(300000))")
    checkpoint(member, db)
    db.execute("PRAGMA user_version = 1")  # so the log ends with the first page
    apply = base_files.FileDownload._apply

    def lose_connection(*arguments):
        monkeypatch.setattr(base_files.FileDownload, "_apply", apply)
        yield from apply(*arguments)
        db.execute("INSERT INTO t VALUES (randomblob(400000))")
        db.execute("PRAGMA user_version = 2")
        wait_until(lambda: Base(member.data_dir).size > before, 60)
        raise ConnectionLost("reset")

    before = Base(member.data_dir).size
    monkeypatch.setattr(base_files.FileDownload, "_apply", lose_connection)
    assert_is_copied(db, tmp_path)
