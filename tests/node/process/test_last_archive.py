"""A directory that had an archive at its last run keeps it when a URL opens it without one."""

from __future__ import annotations

import errno
import shutil
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest

from dqlite_node import NodeStartError
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.foreign_files import own_files
from dqlite_node.process import last_archive
from dqlite_node.restore.restore import restore_file
from dqlite_node.settings import Settings
from tests.support.directories import content_of, script_in, url_in

WARNING = "at its last run, but is now open without it"


def settings_of(directory, **options):
    return Settings("127.0.0.1:1", "", str(directory), None, 1, **options)


def inherited(directory):
    return last_archive.with_last_archive(settings_of(directory))


@pytest.fixture
def start(tmp_path, own_log):
    """Notes a start with this archive, and returns its warnings."""

    def start(archive=None, directory=tmp_path, **options):
        own_log.clear()
        last_archive.note_archive(settings_of(directory, archive=archive, **options))
        return [each.getMessage() for each in own_log.records]

    return start


def test_service_without_the_previous_archive_option_warns_once(start, tmp_path):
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
    assert record.startswith(f"{socket.gethostname()}:{tmp_path}\0s3://backups/books\0".encode())
    assert b"hid" not in record
    with pytest.raises(NodeStartError, match="has not recorded all options"):
        inherited(tmp_path)
    assert "the archive s3://backups/books at" in start()[0]


def test_directory_keeps_all_options_of_its_archive_but_a_copy_keeps_none(start, tmp_path):
    (original := tmp_path / "original").mkdir()
    options = {"archive_key": "/etc/key", "archive_interval": 5.0, "archive_keep": 90.0}
    start("/mnt/backup", original, **options)
    assert inherited(original) == settings_of(original, archive="/mnt/backup", **options)
    assert inherited(shutil.copytree(original, tmp_path / "copy")).archive is None

    other = settings_of(original, archive="/mnt/other")
    assert last_archive.with_last_archive(other) == other


def test_same_directory_in_another_container_is_refused(start, tmp_path, monkeypatch):
    start("/mnt/backup")
    monkeypatch.setattr("socket.gethostname", lambda: "migration")
    with pytest.raises(NodeStartError, match=r"member_options.*delete .*member\.last-archive"):
        inherited(tmp_path)


def test_record_without_options_is_refused(tmp_path):
    (tmp_path / "member.last-archive").write_text(f"{socket.gethostname()}:{tmp_path}\0/mnt/backup")
    with pytest.raises(NodeStartError, match="had the archive /mnt/backup"):
        inherited(tmp_path)


def test_bucket_is_kept_only_with_the_variables_of_its_store(start, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hidden")
    start("s3://backups/books")
    assert b"hidden" not in b"".join(content_of(tmp_path).values())
    assert inherited(tmp_path).archive == "s3://backups/books"

    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:2")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with pytest.raises(NodeStartError, match="AWS_ENDPOINT_URL, AWS_SECRET_ACCESS_KEY"):
        inherited(tmp_path)


def test_a_full_disk_does_not_prevent_a_start(start, tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    assert start("/mnt/backup") == []
    assert content_of(tmp_path) == {}


@pytest.mark.slow
def test_the_shell_archives_its_commits_until_the_record_is_deleted(data_dir, tmp_path):
    def sql(statement):
        words = [sys.executable, "-m", "dqlite_dbapi", "sql", url_in(data_dir), statement]
        return subprocess.run(words, capture_output=True, text=True, check=True).stderr

    (archive := tmp_path / "archive").mkdir()
    assert script_in(data_dir, "CREATE TABLE t (n)", archive=str(archive)).stderr == ""
    assert sql("INSERT INTO t VALUES (1)") == sql("INSERT INTO t VALUES (2)") == ""
    (data_dir / "member.dqlite" / "member.last-archive").unlink()
    assert sql("INSERT INTO t VALUES (3)") == ""

    restore_file(str(archive), "shop", tmp_path / "now.db", NEWEST)
    with closing(sqlite3.connect(tmp_path / "now.db")) as restored:
        assert restored.execute("SELECT n FROM t").fetchall() == [(1,), (2,)]
