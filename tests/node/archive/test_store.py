"""Archives in a folder, as several members use it at once."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dqlite_node.archive.store import FolderStore
from dqlite_node.errors import ArchiveError
from tests.support.syncs import syncs


def test_one_name_at_the_same_time(tmp_path):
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


def test_new_folders_and_removals_are_on_disk(tmp_path, monkeypatch):
    store, path = FolderStore(tmp_path), tmp_path / "a" / "b" / "1"
    with syncs(monkeypatch) as synced:
        store.create("a/b/1", b"content")
    assert not synced.lacking(path, *path.parents[:3])
    store.create("a/b/2", b"content")
    with syncs(monkeypatch) as synced:
        store.remove(["a/b/1", "never/there"])
    assert not synced.lacking(path.parent)


def test_a_folder_that_cannot_be_listed(tmp_path):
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


def test_hidden_files_and_folders_are_not_listed(tmp_path):
    store = FolderStore(tmp_path)
    store.create("a/1", b"content")
    for name in ("a/.DS_Store", "a/.AppleDouble/1", ".Trashes/1"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert store.names("a/") == store.names("a/", "", 1) == ["a/1"]
    assert store.folders() == ["a"]


@pytest.mark.parametrize("name", ["file/1", "folder"])
def test_something_in_the_way_is_not_taken_for_the_content(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    with pytest.raises(ArchiveError, match="File exists"):
        FolderStore(tmp_path).create(name, b"content")


def test_others_have_no_rights(tmp_path):
    before = os.umask(0)
    try:
        FolderStore(tmp_path).create("a/b/1", b"content")
    finally:
        os.umask(before)
    assert [each.stat().st_mode & 0o007 for each in tmp_path.rglob("*")] == [0, 0, 0]
