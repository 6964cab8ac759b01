"""Expiry keeps what later restores need, also in damaged and forked archives. Logs are made up."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dqlite_node.archive.base_backups import remove_older
from dqlite_node.archive.branches import add_branch, branches, close_branches
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import Cluster, Previous, Start, Term, segment_name
from dqlite_node.archive.reader import Archive
from tests.node.archive.made_up import check, store_base
from tests.node.archive.test_chosen_side import commits, store
from tests.node.archive.test_damage import write

pytestmark = pytest.mark.slow


@pytest.fixture
def archive(folder, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _file: None)
    return Archive(str(folder))


def expire(archive, stamp):
    remove_older(archive, stamp / 1e6)


# --- base backups ---------------------------------------------------------------------------------


@pytest.fixture
def bases(archive, log, make_writer):
    """Two base backups, each followed by two segments."""
    writer = make_writer()
    write(log, writer)
    for _ in range(2):
        store_base(log, writer)
        write(log, writer, 2)
    return Generation(archive, 1).bases


@pytest.mark.parametrize("chunk", [0, -1], ids=["first", "last"])
def test_older_base_backup_stays_if_the_newer_one_lacks_data(archive, log, folder, bases, chunk):
    older, newer = bases
    sorted(folder.glob(f"000001/data/{newer.folder}/*"))[chunk].unlink()
    expire(archive, log.stamp)
    check(archive, log, older.at)


def test_older_base_backup_stays_if_the_newer_record_is_damaged(archive, log, folder, bases):
    max(folder.glob("000001/base/*")).write_bytes(b"damage")
    expire(archive, log.stamp)
    check(archive, log, bases[0].at)


def test_older_base_backup_stays_for_times_during_the_next_upload(archive, log, bases):
    _, newer = bases
    archive.store.remove(archive.names("000001/base/")[-1:])
    archive.put_base(1, replace(newer, at=log.stamp))
    during_upload = newer.transaction_at + 10
    expire(archive, during_upload)
    check(archive, log, during_upload)


# --- generations ----------------------------------------------------------------------------------


def test_generation_of_a_deposed_leader_does_not_replace_the_one_before(archive, folder):
    store(archive, 1, 1, [10, 20, 40])
    archive.put_term(1, Term(2, Cluster((1,), 1), Start(1, 10, 0, 0), Previous()))
    store(archive, 2, 1, [10, 20], Start(1, 20, 0, 0))
    expire(archive, 45)
    assert commits(folder, [45]) == [40]


@pytest.mark.parametrize(("is_damaged", "left"), [(False, [2]), (True, [1, 2])])
def test_generation_expires_only_if_the_next_has_its_first_segment(archive, is_damaged, left):
    store(archive, 1, 1, [10, 20])
    store(archive, 2, 1, [10, 20, 40], Start(1, 30, 0, 0))
    if is_damaged:
        archive.store.remove([segment_name(2, 1)])
    expire(archive, 45)
    assert archive.generations() == left


# --- branches -------------------------------------------------------------------------------------


@pytest.fixture
def closed_branch(archive, monkeypatch):
    """Its last commit is at timestamp 30, and an operator has chosen the main line at 50."""
    store(archive, 1, 1, [10, 20])
    branch = archive.branch(add_branch(archive, 10))
    store(branch, 1, 2, [10, 30])
    monkeypatch.setattr("dqlite_node.archive.branches.now", lambda: 50)
    close_branches(archive, 1)
    return branch


@pytest.mark.usefixtures("closed_branch")
def test_retention_period_of_a_branch_begins_when_it_is_closed(archive, folder):
    expire(archive, 45)
    assert commits(folder / "branch-1", [30]) == [30]
    expire(archive, 55)
    assert not branches(archive)


@pytest.mark.usefixtures("closed_branch")
def test_branch_stays_if_the_time_of_its_closing_is_damaged(archive, folder):
    (folder / "branch-1/closed-at").write_bytes(b"damage")
    expire(archive, 45)
    assert commits(folder / "branch-1", [30]) == [30]


def test_closed_branch_stays_while_one_of_its_generations_is_recent(archive, folder, closed_branch):
    store(closed_branch, 2, 2, [10, 30, 70], Start(1, 40, 0, 0))
    expire(archive, 65)
    assert commits(folder / "branch-1", [30, 70]) == [30, 70]
    expire(archive, 75)
    assert not branches(archive)


@pytest.mark.usefixtures("closed_branch")
def test_nothing_expires_during_a_second_fork(archive, folder):
    store(archive, 2, 1, [10, 20, 60], Start(1, 60, 0, 0))
    store(archive.branch(add_branch(archive, 60)), 1, 3, [10, 20, 60, 70])
    before = set(folder.rglob("*"))
    expire(archive, 100)
    assert set(folder.rglob("*")) == before
