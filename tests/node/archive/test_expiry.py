"""Expiry keeps what later restores need, also in damaged and forked archives. Logs are made up."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dqlite_node.archive.base_backups import BaseBackups, remove_older
from dqlite_node.archive.branches import add_branch, branches, close_branches
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup, Cluster, Previous, Start, Term, segment_name
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.made_up import check, follow, store_base
from tests.node.archive.test_damage import write
from tests.node.restore.test_chosen_side import commits, store

pytestmark = pytest.mark.slow


@pytest.fixture
def archive(folder, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _file: None)
    return Archive(str(folder))


def expire(archive, stamp):
    remove_older(archive, stamp / 1e6)


# --- base backups ---------------------------------------------------------------------------------


@pytest.fixture
def writer(make_writer):
    return make_writer()


@pytest.fixture
def bases(archive, log, writer):
    """Two base backups, each followed by two segments."""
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


def start_leader(log, writer):
    """Return a function that runs the hourly expiry of a new leader, which retains no past."""
    follow(writer._checkpointer.base, log)
    backups = BaseBackups(writer._settings, writer._checkpointer, lambda: writer._position)
    backups._archive = writer._archive
    backups._kept_since = lambda *_: log.stamp

    def maintain():
        backups._next_clean = 0
        backups._maintain(writer._position)

    return maintain


def change_a_byte(archive, name):
    content = bytearray(archive.store.read(name))
    content[len(content) // 2] ^= 1
    archive.store.remove([name])
    archive.store.create(name, bytes(content))


def check_expiry_after_damage(archive, log, writer, kind, damage=change_a_byte):
    """Damage the last object of a kind; the older base must stay until a new one replaces it."""
    older = Generation(archive, 1).bases[0]
    name = archive.names(f"000001/{kind}/")[-1]
    damage(archive, name)

    maintain = start_leader(log, writer)
    maintain()
    check(archive, log, older.at)
    newest = Generation(archive, 1).newest_base
    assert newest.index == log.index

    maintain()
    assert Generation(archive, 1).bases == [newest]
    check(archive, log, log.stamp)
    assert archive.check()
    return name


@pytest.mark.usefixtures("bases")
@pytest.mark.parametrize("kind", ["data", "base"])
def test_damaged_base_backup_is_replaced_before_older_data_expires(
    archive, log, writer, caplog, kind
):
    name = check_expiry_after_damage(archive, log, writer, kind)
    assert f"{name} is damaged; it stores a new copy" in caplog.text


@pytest.mark.usefixtures("bases")
def test_base_backup_with_a_bad_sector_is_replaced(archive, log, writer, folder, caplog):
    def break_sector(_, name):
        (folder / name).unlink()
        (folder / name).symlink_to("/proc/self/mem")  # reading its first byte gives EIO

    check_expiry_after_damage(archive, log, writer, "data", break_sector)
    assert "Input/output error; it stores a new copy" in caplog.text


def test_damaged_base_backup_is_not_replaced_again_after_each_restart(archive, log, writer, bases):
    change_a_byte(archive, archive.names("000001/data/")[-1])
    cutoff = bases[1].at
    store_base(log, writer)
    backups = BaseBackups(writer._settings, writer._checkpointer, lambda: writer._position)
    backups._kept_since, backups._next_clean = lambda *_: cutoff, 0
    backups._maintain(writer._position)
    assert len(Generation(archive, 1).bases) == 3


@pytest.mark.parametrize("may_delete", [True, False])
def test_expiry_reads_a_base_backup_once(
    archive, log, writer, bases, requests, monkeypatch, may_delete
):
    chunks = archive.names(f"000001/data/{bases[1].folder}/")
    if not may_delete:
        monkeypatch.setattr(writer._archive.store, "remove", lambda _names: None)
    maintain = start_leader(log, writer)
    maintain()
    maintain()
    if may_delete:
        start_leader(log, writer)()
    assert [name for kind, name in requests if kind == "read" and "/data/" in name] == chunks


def test_store_that_fails_during_the_check_is_reported_but_not_taken_for_damage(
    archive, log, writer, bases, monkeypatch, caplog
):
    def read(name, real=writer._archive.store.read):
        if "/data/" in name:
            raise ArchiveError("connection refused")
        return real(name)

    maintain = start_leader(log, writer)
    with monkeypatch.context() as patch:
        patch.setattr(writer._archive.store, "read", read)
        maintain()
    assert "does not return a copy of the databases: connection refused" in caplog.text
    assert Generation(archive, 1).bases == bases
    maintain()
    assert Generation(archive, 1).bases == bases[1:]
    assert "cannot read back" not in caplog.text


def test_log_stays_if_the_first_base_backup_is_damaged(archive, log, writer):
    write(log, writer, 2)
    store_base(log, writer)
    write(log, writer)
    change_a_byte(archive, archive.names("000001/data/")[0])
    expire(archive, log.stamp)
    check(archive, log)


def test_generation_stays_if_the_base_backup_of_the_next_is_damaged(archive):
    store(archive, 1, 1, [10, 20])
    archive.begin(2, Start(3, 30, 2, 20))
    archive.put("000002/data/copy/0-000000", b"pages")
    archive.put_base(2, BaseBackup("copy", 2, 20, 2, 20, ["app"], [1], 0, 0))
    content = archive.store.read("000002/data/copy/0-000000")
    change_a_byte(archive, "000002/data/copy/0-000000")
    expire(archive, 45)
    assert archive.generations() == [1, 2]

    archive.store.remove(["000002/data/copy/0-000000"])
    archive.store.create("000002/data/copy/0-000000", content)
    expire(archive, 45)
    assert archive.generations() == [2]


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
