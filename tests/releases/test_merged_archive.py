"""Merged archives across releases. Those that cannot read them refuse, and still continue them."""

from __future__ import annotations

import json
import random
import sqlite3
from contextlib import closing

import pytest

from dqlite_node import Node
from dqlite_node.archive import merger as merger_module
from tests.node.archive.conftest import bucket, folder  # noqa: F401 - fixtures
from tests.node.archive.test_archive import PATIENT_STOP, SOON, begin
from tests.node.archive.test_merger import contents, merge, reset
from tests.node.archive.test_merging_members import (
    EARLY,
    GROUP,
    KEPT,
    MERGES_EARLY,
    PATIENT,
    Workload,
    rows_in,
)
from tests.node.archive.test_owner import for_release
from tests.releases.builds import BRANCHES, MERGED, PROGRAMS, run
from tests.releases.marks import each_release
from tests.support.launchers import of_release, with_constants


@pytest.fixture
def work(request, store):
    return Workload(request.getfixturevalue(store))


def member(address, work, **options):
    options = {"archive": work.archive.location, "archive_interval": SOON} | PATIENT_STOP | options
    node = Node(address, "data", **options)
    node.start()
    node.wait_ready(60)
    return closing(node)


def restorable(python, work):
    """Return the moments that a release restores. Each has to have the right rows."""
    words = python, PROGRAMS / "restore_each.py", work.archive.location
    files = json.loads(run(*words, input=json.dumps([*work.moments])))
    restored = {moment: file for moment, file in zip(work.moments, files, strict=True) if file}
    for moment, file in restored.items():
        assert rows_in(sqlite3.connect(file)) == work.moments[moment]
    return [*restored]


@each_release(MERGED)
@pytest.mark.parametrize("store", ["folder"])
def test_archive_that_an_older_release_has_merged_is_restored_and_continued(
    release, python_of, address, work, tmp_path
):
    with member(address, work, launcher=with_constants(PATIENT | EARLY, release)):
        begin([address])
        work.commit([address], KEPT + GROUP)
        work.await_merging()
    work.check(tmp_path / "then.db")

    with member(address, work, **MERGES_EARLY):
        work.commit([address], GROUP)
        work.await_merging()
    work.check(tmp_path / "then.db")
    assert restorable(python_of(release), work) == [*work.moments]


@each_release(BRANCHES, before_format=MERGED)
@pytest.mark.parametrize(
    ("store", "rounds"),
    [
        ("folder", 2),
        pytest.param("folder", 25, marks=pytest.mark.release),
        pytest.param("bucket", 3, marks=pytest.mark.release),
    ],
)
def test_older_release_restores_every_point_only_if_all_original_segments_remain(
    release,
    python_of,
    address,
    work,
    tmp_path,
    monkeypatch,
    rounds,
):
    with member(address, work, launcher=of_release(release)):
        begin([address])
        work.commit([address], KEPT + 2 * GROUP)
    before = contents(work.archive)
    monkeypatch.setattr(merger_module, "KEPT_SEGMENTS", KEPT)
    monkeypatch.setattr(merger_module, "MAX_SEGMENTS", GROUP)
    merge(work.archive)
    after, chance = contents(work.archive), random.Random(1)
    assert not restorable(python_of(release), work)

    for share in [1.0, *(chance.uniform(0.5, 1) for _ in range(rounds - 1))]:
        reset(
            work.archive, after | {each: before[each] for each in before if chance.random() < share}
        )
        is_whole = all(each in contents(work.archive) for each in before if "/log/" in each)
        assert (restorable(python_of(release), work) == [*work.moments]) == is_whole
        work.check(tmp_path / "then.db")


@each_release(BRANCHES, before_format=MERGED)
@pytest.mark.parametrize("store", ["folder", for_release("bucket")])
def test_leader_of_an_older_release_continues_a_merged_archive(
    release,
    python_of,
    address,
    work,
    tmp_path,
):
    with member(address, work, **MERGES_EARLY):
        begin([address])
        work.commit([address], KEPT + GROUP)
        work.await_merging()
    with member(address, work, launcher=of_release(release)):
        work.commit([address], GROUP)
    restorable(python_of(release), work)
    work.check(tmp_path / "then.db")

    merged = work.names("merged")
    with member(address, work, **MERGES_EARLY):
        work.commit([address])
        work.await_merging()
    assert work.names("merged") > merged
    assert work.archive.check()
    work.check(tmp_path / "then.db")
