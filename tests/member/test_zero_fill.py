"""Segments are filled with zeros where that saves a commit its second flush."""

from __future__ import annotations

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from dqlite_dbapi import connect
from dqlite_node import LocalCluster
from dqlite_node.data.log.segments import open_segments
from tests.support.disks import is_written
from tests.support.waiting import wait_until

pytestmark = pytest.mark.root

COMMITS = 200
FLUSHES = 15  #: their place among the kernel's counters of a block device


@pytest.fixture
def ext4(tmp_path):
    """A mounted ext4 with a journal."""
    image = tmp_path / "image"
    folder = tmp_path / "disk"
    folder.mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image, "1G"], check=True)
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, folder], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.fixture
def member(ext4):
    with LocalCluster(1, directory=ext4) as cluster:
        yield cluster.members[0]


@pytest.fixture
def db(member):
    with closing(connect([member.address], "app", autocommit=True, timeout=60)) as connection:
        connection.execute("CREATE TABLE t (a)")
        yield connection


def use_up_first_segments(member, db, row_size):
    """Write until all open segments were created after such rows; return these segments."""
    wait_until(lambda: len(open_segments(member.data_dir)) == 3)
    first = open_segments(member.data_dir)
    while any(each.exists() for each in first):
        db.execute("INSERT INTO t VALUES (zeroblob(?))", [row_size])
    return open_segments(member.data_dir)


def count_flushes(folder):
    device = subprocess.check_output(["findmnt", "-no", "SOURCE", folder], text=True).strip()
    counters = Path("/sys/block", Path(device).name, "stat")
    return lambda: int(counters.read_text().split()[FLUSHES])


def test_a_small_commit_takes_one_flush(ext4, member, db):
    use_up_first_segments(member, db, 50_000)
    flushes = count_flushes(ext4)

    counts = []
    for _ in range(COMMITS):
        before = flushes()
        db.execute("INSERT INTO t VALUES (1)")
        counts.append(flushes() - before)

    assert min(counts) == 1  # a checkpoint may add its own to some


def test_segments_are_not_zero_filled_during_large_writes(member, db):
    _, spare, *_ = use_up_first_segments(member, db, 1_000_000)
    assert not is_written(spare)
