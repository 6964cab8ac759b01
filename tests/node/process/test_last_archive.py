"""A directory that had an archive at its last run says so once when it is opened without one."""

from __future__ import annotations

import errno
import shutil
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.foreign_files import own_files
from dqlite_node.process import last_archive
from dqlite_node.restore.restore import restore_file
from tests.support.directories import content_of, script_in, url_in

WARNING = "at its last run, but is now open without it"


@pytest.fixture
def start(tmp_path, own_log):
    """Notes a start with this archive, and returns its warnings."""

    def start(archive=None, directory=tmp_path):
        own_log.clear()
        last_archive.note_archive(SimpleNamespace(data_dir=str(directory), archive=archive))
        return [each.getMessage() for each in own_log.records]

    return start


def test_start_without_the_previous_archive_option_warns_once(start, tmp_path):
    assert start() == start("/mnt/old") == start("/mnt/new") == start("/mnt/new") == []
    assert own_files(tmp_path) == list(tmp_path.iterdir()) != []
    (warning,) = start()
    assert f"{tmp_path} had the archive /mnt/new {WARNING}" in warning
    assert start() == start("/mnt/new") == []
    assert start() == [warning]


def test_copied_directory_does_not_warn_about_the_archive_of_the_original(start, tmp_path):
    (original := tmp_path / "original").mkdir()
    start("/mnt/backup", original)
    assert start(None, shutil.copytree(original, tmp_path / "copy")) == []

    (link := tmp_path / "link").symlink_to(original)
    assert WARNING in start(None, link)[0]


def test_copy_at_the_same_path_on_another_host_does_not_warn(start, monkeypatch):
    start("/mnt/backup")
    monkeypatch.setattr("socket.gethostname", lambda: "laptop")
    assert start() == []


@pytest.mark.parametrize(
    "location",
    ["s3://user:hidden@backups/books", "s3://a:hid/den@backups/books/", "s3://backups/books?k=hid"],
)
def test_credentials_are_neither_stored_nor_shown(start, tmp_path, location):
    start(location)
    (record,) = content_of(tmp_path).values()
    assert record == f"{socket.gethostname()}:{tmp_path}\0s3://backups/books".encode()
    assert "the archive s3://backups/books at" in start()[0]


def test_a_full_disk_does_not_prevent_a_start(start, tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    assert start("/mnt/backup") == []
    assert content_of(tmp_path) == {}


@pytest.mark.slow
def test_the_shell_warns_and_the_next_script_archives_its_commits(data_dir, tmp_path):
    def sql(statement):
        words = [sys.executable, "-m", "dqlite_dbapi", "sql", url_in(data_dir), statement]
        return subprocess.run(words, capture_output=True, text=True, check=True).stderr

    (archive := tmp_path / "archive").mkdir()
    assert script_in(data_dir, "CREATE TABLE t (n)", archive=str(archive)).stderr == ""
    assert f"{data_dir} had the archive {archive} {WARNING}" in sql("INSERT INTO t VALUES (1)")
    assert sql("INSERT INTO t VALUES (2)") == ""

    assert script_in(data_dir, "SELECT 1", archive=str(archive)).stderr == ""
    restore_file(str(archive), "shop", tmp_path / "now.db", NEWEST)
    with closing(sqlite3.connect(tmp_path / "now.db")) as restored:
        assert restored.execute("SELECT n FROM t").fetchall() == [(1,), (2,)]
