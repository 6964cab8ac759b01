"""The log of a member that runs many times, or writes much, stays small."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from dqlite_node import App
from dqlite_node.data.log.segments import closed_segments, read_segment, write_segment
from dqlite_node.data.offline.merge_segments import MAX_SMALL, merge_segments
from dqlite_node.process.place import PRIVATE_LOG
from dqlite_node.restore.restore import check_all
from tests.support.directories import content_of, sql_in

pytestmark = pytest.mark.slow

RUNS = 100


def entries(directory):
    return [entry for segment in closed_segments(directory) for entry in read_segment(segment)]


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A directory without a subfolder, with a segment for each commit, as after many runs."""
    with App(directory := tmp_path_factory.mktemp("runs")):
        sql_in(directory, "CREATE TABLE t (n)", *["INSERT INTO t VALUES (1)"] * RUNS)
    sql_in(directory, "SELECT 1")  # a start takes the log into the base
    log = entries(directory)
    for segment in closed_segments(directory):
        segment.path.unlink()
    for entry in log:
        write_segment(directory, [entry])
    return directory


@pytest.fixture
def used(original, data_dir):
    return shutil.copytree(original, data_dir)


def test_a_start_merges_small_segments(used):
    log = entries(used)
    assert sql_in(used, "SELECT count(*) FROM t") == [(RUNS,)]
    assert len(closed_segments(used)) <= MAX_SMALL
    assert entries(used)[: len(log)] == log
    assert check_all(str(used))


@pytest.mark.parametrize("removed", [0, 5, 80])
def test_an_interrupted_merge_is_finished(used, monkeypatch, removed):
    log, unlink, allowed = entries(used), Path.unlink, iter(range(removed))
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", lambda path: (next(allowed), unlink(path)))
        with pytest.raises(StopIteration):
            merge_segments(used)
    merge_segments(used)
    assert entries(used) == log


def test_a_damaged_segment_stays_as_it_is(used):
    path = closed_segments(used)[10].path
    path.write_bytes(damaged := path.read_bytes()[:-8] + b"damaged!")
    merge_segments(used)
    assert content_of(used)[path.name] == damaged


def test_a_private_member_keeps_little_log(data_dir, eventually):
    with App(data_dir):
        sql_in(
            data_dir,
            "CREATE TABLE t AS SELECT 1 AS n",
            *["UPDATE t SET n = randomblob(200000)"] * 120,
        )
        eventually(lambda: closed_segments(data_dir)[0].first > 50)
        assert sum(path.stat().st_size for path in data_dir.glob("open-*")) <= PRIVATE_LOG
