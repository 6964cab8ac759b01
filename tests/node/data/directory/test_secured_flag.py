"""Data that has had a secret or a certificate is not served without, wherever it is copied."""

from __future__ import annotations

import shlex
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from dqlite_dbapi import Client, Error, connect, parse_options
from dqlite_node import App, Node, NodeStartError
from dqlite_node.cli.time_format import NEWEST
from dqlite_node.data.directory.contents import link_to_quarantine
from dqlite_node.data.directory.file_names import SECURED_FILE, STATE, USERS_FILE
from dqlite_node.data.directory.secured_flag import is_secured
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.restore.restore import restore_member
from tests.support.logins import OLD

pytestmark = pytest.mark.slow


@pytest.fixture
def address(port):
    return f"127.0.0.1:{port}"


def execute(target, sql="CREATE TABLE t AS SELECT 7", **options):
    with closing(connect(target, "app", autocommit=True, **options)) as connection:
        cursor = connection.execute(sql)
        return cursor.description and cursor.fetchall()


def refusal(address, directory):
    with (
        pytest.raises(NodeStartError, match="has been secured") as caught,
        Node(address, directory),
    ):
        pass
    return caught.value


def open_on_purpose(address, directory):
    """Follow the hint of the refusal, and read without a login."""
    for name in shlex.split(refusal(address, directory).hint.split("`")[1])[1:]:
        Path(name).unlink()
    with Node(address, directory):
        assert execute(address, "SELECT * FROM t") == [(7,)]


def test_secured_directory_opens_without_the_secret_only_as_a_private_member(address, data_dir):
    with App(data_dir, address, secret=OLD):
        execute(address, secret=OLD)
    with App(data_dir) as private:
        assert execute(private.url("app"), "SELECT * FROM t") == [(7,)]
    with pytest.raises(Error, match="has been secured"):
        connect(f"dqlite:///app?dir={data_dir}&address={address}")
    open_on_purpose(address, data_dir)


def test_failed_start_does_not_mark_the_directory_as_secured(address, data_dir, tmp_path):
    with pytest.raises(NodeStartError, match="cannot be read"):
        Node(address, data_dir, secret_file=tmp_path / "missing").start()
    assert not is_secured(data_dir)


@pytest.mark.parametrize("content", ["", '[{"name": "ann"}]'])
def test_unrelated_users_file_does_not_mark_the_directory_as_secured(tmp_path, content):
    (tmp_path / USERS_FILE).write_text(content)
    assert not is_secured(tmp_path)


def test_directory_without_users_stays_secured_after_restore_and_recovery(
    address, data_dir, tmp_path, eventually
):
    archive = tmp_path / "archive"
    (archive / "secured").mkdir(parents=True)  # a folder of the user's
    with Node(address, data_dir, archive=archive):
        execute(address)
        eventually(lambda: list(archive.glob("*/log/0*")))
    with Node(address, data_dir, archive=archive, secret=OLD):
        restore_member(parse_options(address, secret=OLD), tmp_path / "a", address, NEWEST)
        eventually((archive / "cluster.secured").exists)
    restore_member(str(data_dir), tmp_path / "b", address, NEWEST)
    restore_member(str(archive), tmp_path / "c", address, NEWEST)
    assert all(map(is_secured, (tmp_path / "a", tmp_path / "b", link_to_quarantine(data_dir))))
    refusal(address, tmp_path / "c")
    with Recovery([data_dir], print) as recovery:
        recovery.carry_out(recovery.prepare())
    refusal(address, data_dir)


def test_directory_of_an_earlier_release_counts_as_secured_if_it_has_users(
    address, data_dir, tmp_path, eventually
):
    with Node(address, data_dir, secret=OLD), Client(address, secret=OLD, timeout=30) as client:
        execute(address, secret=OLD)
        client.add_user("ann")
        eventually((data_dir / USERS_FILE).exists)
    (data_dir / SECURED_FILE).unlink()
    open_on_purpose(address, data_dir)
    restore_member(str(data_dir), tmp_path / "new", address, NEWEST)
    assert is_secured(tmp_path / "new")
    newer_files = shutil.ignore_patterns(SECURED_FILE, f"{STATE}*")
    open_on_purpose(
        address, shutil.copytree(tmp_path / "new", tmp_path / "old", ignore=newer_files)
    )
