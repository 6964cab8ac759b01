"""A directory that had an archive at its last run keeps it when a URL opens it without one."""

from __future__ import annotations

import errno
import shutil
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from dqlite_node import NodeStartError
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.foreign_files import own_files
from dqlite_node.process import last_archive
from dqlite_node.restore.restore import restore_file, restore_member
from dqlite_node.settings import Settings
from tests.support.directories import content_of, script_in, url_in

WARNING = "but is now open without it"
BOTH_READINGS = (
    r"if this is a copy, delete .*member\.last-archive.*if it is the original.*member_opt"
)


def settings_of(directory, **options):
    return Settings("127.0.0.1:1", "", str(directory), None, 1, **options)


def inherited(directory):
    given = settings_of(directory)
    return replace(given, **last_archive.kept_archive(given, directory))


@pytest.fixture
def start(tmp_path, own_log):
    """Notes a start with this archive, and returns its warnings."""

    def start(archive=None, directory=tmp_path, **options):
        own_log.clear()
        last_archive.note_archive(settings_of(directory, archive=archive, **options))
        return [each.getMessage() for each in own_log.records]

    return start


def test_service_without_its_archive_warns_until_the_record_is_deleted(start, tmp_path):
    assert start() == start("/mnt/old") == start("/mnt/new") == start("/mnt/new") == []
    (record,) = own_files(tmp_path)
    (warning,) = start()
    assert f"{tmp_path} had the archive /mnt/new, {WARNING}" in warning
    assert f"delete {record}" in warning
    assert start() == [warning]
    record.unlink()
    assert start() == []


@pytest.mark.parametrize("name", ["copy", "data"])
def test_copy_gets_the_archive_neither_by_itself_nor_from_a_url(start, tmp_path, name):
    """With the name `data`, it has the path of the original."""
    (original := tmp_path / "data").mkdir()
    start("/mnt/backup", original)
    copy = shutil.copytree(original.rename(tmp_path / "real"), tmp_path / name)

    # A service or an App starts, which must not make the copy the original.
    assert "may take its archive /mnt/backup over" in start("/mnt/backup", copy)[0]
    with pytest.raises(NodeStartError, match=BOTH_READINGS):
        inherited(copy)
    with pytest.raises(NodeStartError, match=BOTH_READINGS):
        last_archive.refuse_copy(settings_of(copy, archive="/mnt/backup"), copy)

    last_archive.refuse_copy(settings_of(copy, archive="/mnt/own"), copy)
    assert start("/mnt/own", copy) == []
    assert inherited(copy).archive == "/mnt/own"


def test_renamed_directory_needs_the_option_once(start, tmp_path):
    (original := tmp_path / "data").mkdir()
    start("/mnt/backup", original)
    renamed = original.rename(tmp_path / "renamed")
    with pytest.raises(NodeStartError, match=BOTH_READINGS):
        inherited(renamed)
    last_archive.refuse_copy(settings_of(renamed, archive="/mnt/backup"), renamed)
    assert start("/mnt/backup", renamed) == []
    assert inherited(renamed).archive == "/mnt/backup"


@pytest.mark.parametrize(
    "location",
    ["s3://user:hidden@backups/books", "s3://a:hid/den@backups/books/", "s3://backups/books?k=hid"],
)
def test_credentials_are_neither_stored_nor_shown(start, tmp_path, location):
    start(location)
    (record,) = content_of(tmp_path).values()
    assert record.startswith(f"{socket.gethostname()}:{tmp_path}\0s3://backups/books\0".encode())
    assert b"hid" not in record
    with pytest.raises(NodeStartError, match="the location had credentials"):
        inherited(tmp_path)
    assert "the archive s3://backups/books, but" in start()[0]


def test_directory_keeps_all_options_of_its_archive(start, tmp_path):
    (original := tmp_path / "original").mkdir()
    options = {"archive_key": "/etc/key", "archive_interval": 5.0, "archive_keep": 90.0}
    start("/mnt/backup", original, **options)
    assert inherited(original) == settings_of(original, archive="/mnt/backup", **options)
    (link := tmp_path / "link").symlink_to(original)
    assert inherited(link).archive == "/mnt/backup"

    other = settings_of(original, archive="/mnt/other")
    assert last_archive.kept_archive(other, original) == {}


def test_another_container_keeps_the_archive_but_another_machine_is_refused(
    start, tmp_path, monkeypatch
):
    start("/mnt/backup")
    monkeypatch.setattr("socket.gethostname", lambda: "migration")
    assert inherited(tmp_path).archive == "/mnt/backup"

    (boot_id := tmp_path / "boot_id").write_text("of a clone of the machine")
    monkeypatch.setattr(last_archive, "_BOOT_ID", boot_id)
    with pytest.raises(NodeStartError, match=BOTH_READINGS):
        inherited(tmp_path)
    monkeypatch.undo()
    monkeypatch.setattr(last_archive, "_BOOT_ID", boot_id)  # the first machine, after a reboot
    assert inherited(tmp_path).archive == "/mnt/backup"


def test_record_of_an_earlier_release_warns_at_each_start(start, tmp_path):
    (tmp_path / "member.last-archive").write_text(f"{socket.gethostname()}:{tmp_path}\0/mnt/backup")
    for _ in range(2):
        assert inherited(tmp_path).archive is None
        assert WARNING in start()[0]
    assert start("/mnt/backup") == []
    assert inherited(tmp_path).archive == "/mnt/backup"


def test_bucket_is_kept_only_with_the_variables_of_its_store(start, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hidden")
    with monkeypatch.context() as of_application:
        for name in ("AWS_PAGER", "AZURE_OPENAI_ENDPOINT", "GOOGLE_MAPS_API_KEY"):
            of_application.setenv(name, "unrelated")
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


@pytest.mark.slow
def test_moved_directory_is_refused_and_then_continues_its_archive_by_the_hint(data_dir, tmp_path):
    (archive := tmp_path / "archive").mkdir()
    script_in(data_dir, "CREATE TABLE t (n)", archive=str(archive))
    moved = shutil.copytree(data_dir, data_dir.with_name("moved"))
    for options in ({}, {"archive": str(archive)}):
        refused = script_in(moved, "INSERT INTO t VALUES (1)", **options)
        assert "was copied or moved from" in refused.stderr

    (moved / "member.dqlite" / "member.last-archive").unlink()
    assert script_in(moved, "INSERT INTO t VALUES (2)", archive=str(archive)).stderr == ""
    assert script_in(moved, "INSERT INTO t VALUES (3)").stderr == ""
    restore_file(str(archive), "shop", tmp_path / "now.db", NEWEST)
    with closing(sqlite3.connect(tmp_path / "now.db")) as restored:
        assert restored.execute("SELECT n FROM t").fetchall() == [(2,), (3,)]


@pytest.mark.slow
def test_clone_does_not_keep_an_archive_that_has_refused_it(data_dir, tmp_path):
    (archive := tmp_path / "archive").mkdir()
    script_in(data_dir, "CREATE TABLE t (n)", archive=str(archive))
    restore_member(str(archive), clone := data_dir.with_name("clone"), "", NEWEST)
    assert script_in(clone, "SELECT 1", archive=str(archive)).returncode == 0
    assert "not allowed to write that archive" in script_in(clone, "DROP TABLE t").stderr


@pytest.mark.slow
def test_directory_that_was_restored_to_continue_warns_until_it_has_its_archive(data_dir, tmp_path):
    (archive := tmp_path / "archive").mkdir()
    script_in(data_dir, "CREATE TABLE t (n)", archive=str(archive))
    shutil.rmtree(data_dir)
    words = [archive, data_dir, "--at", "now", "--private", "--continue-archive"]
    subprocess.run([sys.executable, "-m", "dqlite_dbapi", "restore", *words], check=True)
    assert f"{archive}, {WARNING}" in script_in(data_dir, "INSERT INTO t VALUES (1)").stderr
    assert script_in(data_dir, "INSERT INTO t VALUES (2)", archive=str(archive)).stderr == ""

    restore_file(str(archive), "shop", tmp_path / "now.db", NEWEST)
    with closing(sqlite3.connect(tmp_path / "now.db")) as restored:
        assert restored.execute("SELECT n FROM t").fetchall() == [(1,), (2,)]
