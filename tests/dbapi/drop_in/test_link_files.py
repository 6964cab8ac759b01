"""Which names stand for a database of a cluster."""

from __future__ import annotations

import json
import os
import sqlite3
from contextlib import closing
from urllib.parse import unquote

import pytest

from dqlite_dbapi.drop_in.link_files import (
    VARIABLE,
    backup_path,
    find_database,
    read_link,
    write_link,
)

pytestmark = pytest.mark.versions

URL = "dqlite://127.0.0.1:9001/shop?host=127.0.0.1:9002"


def test_link_file_resolves_to_its_url(tmp_path):
    file = tmp_path / "shop.db"
    write_link(file, URL)
    assert find_database(file) == find_database(str(file)) == URL
    assert find_database(bytes(file)) == URL
    assert find_database(f"file:{file}?cache=shared", uri=True) == URL


def test_link_has_a_sqlite_header_but_sqlite_cannot_write_to_it(tmp_path):
    """Some look at the beginning of the file first, as SQLAlchemy-Utils' database_exists()."""
    local, file = tmp_path / "local.db", tmp_path / "shop.db"
    with closing(sqlite3.connect(local)) as connection:
        connection.execute("CREATE TABLE t (a)")
    write_link(file, URL)
    assert file.read_bytes()[:16] == local.read_bytes()[:16]
    assert file.stat().st_size >= 100
    with (
        closing(sqlite3.connect(file)) as connection,
        pytest.raises(sqlite3.DatabaseError, match="file is not a database"),
    ):
        connection.execute("CREATE TABLE t (a)")
    assert find_database(file) == URL


def test_a_file_with_only_the_url_is_a_link(tmp_path):
    (tmp_path / "shop.db").write_text(f"{URL}\n")
    assert find_database(tmp_path / "shop.db") == URL


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
@pytest.mark.parametrize("url", ["dqlite://ann:hush@h:1/db", f"{URL}&tls_key_password=hush"])
def test_password_in_a_link_is_readable_only_by_its_owner(tmp_path, caplog, url):
    file = tmp_path / "shop.db"
    write_link(file, url)
    file.unlink()
    assert find_database(file) == url
    assert {each.stat().st_mode & 0o077 for each in (file, backup_path(file))} == {0}
    assert "***" in caplog.text
    assert "hush" not in caplog.text


@pytest.mark.parametrize("option", ["password_file", "secret_file"])
def test_relative_credential_path_in_a_link_works_from_any_directory(tmp_path, monkeypatch, option):
    (tmp_path / "data").mkdir()
    monkeypatch.chdir(tmp_path)
    write_link(tmp_path / "data" / "shop.db", f"{URL}&{option}=key")
    monkeypatch.chdir("data")
    assert unquote(find_database("shop.db")) == f"{URL}&{option}={tmp_path / 'key'}"


def test_url_resolves_to_itself():
    assert find_database(URL) == URL


@pytest.mark.parametrize("name", ["", ":memory:", "missing.db", "file::memory:", "a\0b", "."])
def test_memory_and_missing_file_names_are_left_to_sqlite(name):
    assert find_database(name) is None


def test_memory_mode_ignores_a_link_of_the_same_name(tmp_path):
    write_link(tmp_path / "shop.db", URL)
    assert find_database(f"file:{tmp_path}/shop.db?mode=memory", uri=True) is None


@pytest.mark.parametrize("content", ["", "text", f"# {URL}", f"{URL}\nmore", "dqlite://\udcff"])
def test_files_with_other_content_are_not_links(tmp_path, content):
    file = tmp_path / "notes"
    file.write_bytes(content.encode("utf-8", "surrogateescape"))
    assert read_link(file) is None


@pytest.mark.parametrize("length", [511, 512, 1024])
def test_a_link_never_has_the_size_of_a_database(tmp_path, length):
    url = f"{URL}&tls_ca=".ljust(length - 1, "a")
    write_link(tmp_path / "shop.db", url)
    assert (tmp_path / "shop.db").stat().st_size % 512
    assert read_link(tmp_path / "shop.db") == url


def test_the_check_for_a_link_keeps_the_locks_on_a_database(tmp_path):
    """The system drops a process's locks on a file when the process closes it anywhere."""
    file = tmp_path / "local.db"
    with (
        closing(sqlite3.connect(file, isolation_level=None)) as writer,
        closing(sqlite3.connect(file, timeout=0)) as other,
    ):
        writer.execute("CREATE TABLE t (a)")
        writer.execute("BEGIN EXCLUSIVE")
        assert find_database(file) is None
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("INSERT INTO t VALUES (1)")


def test_link_from_the_environment_works_without_its_file(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, json.dumps({str(tmp_path / "shop.db"): URL}))
    monkeypatch.chdir(tmp_path)
    assert find_database("shop.db") == find_database("./shop.db") == URL
    assert read_link(tmp_path / "shop.db") == URL  # SQLite creates missing files, too
    monkeypatch.setenv(VARIABLE, json.dumps({str(tmp_path / "no" / "folder.db"): URL}))
    assert find_database("no/folder.db") == URL
    assert find_database("other.db") is None


def test_link_is_found_through_symlinked_folders(tmp_path, monkeypatch):
    """A folder of a release is often a symbolic link, and programs resolve it."""
    (tmp_path / "releases" / "1").mkdir(parents=True)
    (tmp_path / "current").symlink_to("releases/1")
    write_link(tmp_path / "releases" / "shop.db", URL)
    assert find_database(f"{tmp_path}/current/../shop.db") == URL
    told, other = tmp_path / "current" / "a.db", tmp_path / "releases" / "1" / "a.db"
    monkeypatch.setenv(VARIABLE, json.dumps({str(told): URL}))
    assert find_database(told) == URL
    other.unlink()
    assert find_database(other) == URL


def test_writing_a_link_keeps_a_symlink_at_its_path(tmp_path):
    (tmp_path / "shop.db").symlink_to("real.db")
    write_link(tmp_path / "shop.db", URL)
    assert read_link(tmp_path / "real.db") == read_link(tmp_path / "shop.db") == URL
    assert (tmp_path / "shop.db").is_symlink()


HABITS = {
    "deleted": lambda file: file.unlink(),
    "renamed": lambda file: file.rename(f"{file}.damaged"),
    "emptied": lambda file: file.write_bytes(b""),
}


@pytest.mark.parametrize("habit", HABITS)
def test_a_link_that_a_program_removes_is_written_again(tmp_path, caplog, habit):
    """Also if this process has never read it."""
    file = tmp_path / "shop.db"
    write_link(file, URL)
    HABITS[habit](file)
    assert find_database(file) == read_link(file) == URL
    assert "still has its tables and rows" in caplog.text


@pytest.mark.parametrize("habit", HABITS)
def test_removed_link_without_a_backup_is_rewritten_from_memory(tmp_path, habit):
    file = tmp_path / "shop.db"
    file.write_text(URL)
    assert find_database(file) == URL
    HABITS[habit](file)
    assert find_database(file) == read_link(file) == URL


@pytest.mark.parametrize("is_told", [False, True])
def test_sqlite_file_in_place_of_a_link_is_refused(tmp_path, monkeypatch, is_told):
    file = tmp_path / "shop.db"
    write_link(file, URL)
    monkeypatch.setenv(VARIABLE, json.dumps({str(file): URL} if is_told else {}))
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        new.execute("CREATE TABLE t (a)")
    (tmp_path / "new.db").replace(file)
    with pytest.raises(sqlite3.OperationalError, match="replaced by a local file") as caught:
        find_database(file)
    assert f"`rm -f {backup_path(file)}`" in caught.value.hint
    assert ("without --link" in caught.value.hint) == is_told

    file.rename(tmp_path / "away.db")
    assert find_database(file) == URL


def test_link_is_forgotten_when_its_backup_is_deleted_too(tmp_path, own_log):
    file = tmp_path / "shop.db"
    write_link(file, URL)
    file.unlink()
    backup_path(file).unlink()
    assert find_database(file) is None
    assert not own_log.messages


def test_link_may_begin_with_a_byte_order_mark(tmp_path):
    file = tmp_path / "app.db"
    file.write_text("dqlite://db1:9001/app\r\n", encoding="utf-8-sig")
    assert read_link(file) == "dqlite://db1:9001/app"
