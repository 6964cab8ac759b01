"""Archives in a folder, as several members use it at once."""

from __future__ import annotations

import errno
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dqlite_node.archive.store import FolderStore
from dqlite_node.errors import ArchiveError, BadSector
from tests.support.syncs import syncs


@pytest.mark.slow
def test_exactly_one_concurrent_create_of_an_object_succeeds(tmp_path):
    """One of the contents is there as a whole, also if the members have the same process id."""
    contents = [bytes([number]) * 100_000 for number in range(4)]
    with ThreadPoolExecutor(len(contents)) as pool:
        for number in range(50):
            name = f"a/{number}"
            made = list(
                pool.map(lambda each, name=name: FolderStore(tmp_path).create(name, each), contents)
            )
            assert made.count(True) == 1
            assert FolderStore(tmp_path).read(name) == contents[made.index(True)]


def test_new_folders_and_removals_are_fsynced(tmp_path, monkeypatch):
    store, path = FolderStore(tmp_path), tmp_path / "a" / "b" / "1"
    with syncs(monkeypatch) as synced:
        store.create("a/b/1", b"content")
    assert not synced.lacking(path, *path.parents[:3])
    store.create("a/b/2", b"content")
    with syncs(monkeypatch) as synced:
        store.remove(["a/b/1", "never/there"])
    assert not synced.lacking(path.parent)


def test_unlistable_folder_is_an_error_and_not_an_empty_archive(tmp_path):
    """It is an error, not an empty archive."""
    folder = tmp_path / "archive"
    folder.mkdir()
    store = FolderStore(folder)
    assert store.names("a/") == []
    (folder / "a").touch()
    with pytest.raises(ArchiveError, match="Not a directory"):
        store.names("a/")
    folder.rename(tmp_path / "away")
    with pytest.raises(ArchiveError, match="does not exist"):
        store.names("a/")


def test_an_io_error_is_a_bad_sector_only_in_a_file_that_is_there(tmp_path, monkeypatch):
    def fail(_path):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    (tmp_path / "there").touch()
    monkeypatch.setattr(type(tmp_path), "read_bytes", fail)
    for name, kind in (("there", BadSector), ("away", ArchiveError)):
        with pytest.raises(ArchiveError, match=f"{name} in the archive") as caught:
            FolderStore(tmp_path).read(name)
        assert caught.type is kind


def test_hidden_files_and_folders_are_not_listed(tmp_path):
    store = FolderStore(tmp_path)
    store.create("a/1", b"content")
    for name in ("a/.DS_Store", "a/.AppleDouble/1", ".Trashes/1"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert store.names("a/") == store.names("a/", "", 1) == ["a/1"]
    assert store.folders() == ["a"]


@pytest.mark.parametrize("name", ["file/1", "folder"])
def test_create_fails_if_an_unrelated_file_or_folder_blocks_the_path(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    with pytest.raises(ArchiveError, match="File exists"):
        FolderStore(tmp_path).create(name, b"content")


def test_archive_files_are_not_accessible_to_other_users(tmp_path):
    before = os.umask(0)
    try:
        FolderStore(tmp_path).create("a/b/1", b"content")
    finally:
        os.umask(before)
    assert [each.stat().st_mode & 0o007 for each in tmp_path.rglob("*")] == [0, 0, 0]
