"""Changes of files and folders that are on disk when the call returns."""

from __future__ import annotations

import errno
import os
import stat
from contextlib import closing, nullcontext

import pytest

from dqlite_dbapi import connect
from dqlite_dbapi.nodestore import write_yaml
from dqlite_dbapi.snapshot import dump
from dqlite_dbapi.util.durable import clear_flag, make_folder, set_flag, sync, sync_tree, write_file
from tests.support.syncs import syncs


@pytest.mark.parametrize("write", [write_file, write_yaml])
def test_write_syncs_the_file_and_its_folder(tmp_path, monkeypatch, write):
    path = tmp_path / "file"
    with syncs(monkeypatch) as synced:
        write(path, b"content")
    assert (synced.lacking(path), synced.names) == ([], [{"file"}])
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_written_file_has_the_given_mode_and_not_that_of_the_old_file(tmp_path):
    path = tmp_path / "file"
    write_file(path, b"old")
    write_file(path, b"new", mode=0o400)
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (b"new", 0o400)


@pytest.mark.parametrize("is_shared", [False, True])
def test_failed_write_leaves_no_temporary_file(tmp_path, is_shared):
    (tmp_path / "file").mkdir()
    with pytest.raises(IsADirectoryError):
        write_file(tmp_path / "file", b"content", is_shared=is_shared)
    assert os.listdir(tmp_path) == ["file"]


def test_each_new_folder_is_synced_in_its_parent(tmp_path, monkeypatch):
    with syncs(monkeypatch) as synced:
        for _ in range(2):
            make_folder(tmp_path / "a" / "b")
    assert synced.names == [{"b"}, {"a"}]


def test_sync_tree_handles_symlinks_and_pipes(tmp_path, monkeypatch):
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "file").touch()
    (tmp_path / "link").symlink_to(tmp_path)
    os.mkfifo(tmp_path / "pipe")
    with syncs(monkeypatch) as synced:
        sync_tree(tmp_path)
    assert not synced.lacking(tmp_path, tmp_path / "a", tmp_path / "a" / "file")


@pytest.mark.parametrize(
    ("name", "code", "is_raised"),
    [(".", errno.EINVAL, False), (".", errno.EIO, True), ("file", errno.EINVAL, True)],
)
def test_fsync_error_is_ignored_only_if_folders_do_not_support_it(
    tmp_path, monkeypatch, name, code, is_raised
):
    def refuse(_descriptor):
        raise OSError(code, "refused")

    (tmp_path / "file").touch()
    monkeypatch.setattr(os, "fsync", refuse)
    with pytest.raises(OSError, match="refused") if is_raised else nullcontext():
        sync(tmp_path / name)


def test_dump_syncs_the_file_and_its_folder(single, database, tmp_path, monkeypatch):
    with closing(connect(single.addresses, database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
    with syncs(monkeypatch) as synced:
        dump(single.addresses, tmp_path / "dump.db", database)
    assert not synced.lacking(tmp_path / "dump.db")
    assert "dump.db" in synced.names[-1]


def test_folder_is_synced_before_and_after_a_flag_file_changes(tmp_path, monkeypatch):
    with syncs(monkeypatch) as synced:
        set_flag(tmp_path / "flag")
        clear_flag(tmp_path / "flag")
    assert synced.names == [set(), {"flag"}, {"flag"}, set()]
