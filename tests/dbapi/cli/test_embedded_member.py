"""Commands, links and the module `sqlite3` with a URL that has `dir`."""

from __future__ import annotations

import sqlite3 as standard
import textwrap
from contextlib import closing
from dataclasses import replace

import pytest

from dqlite_dbapi import Client, sqlite3
from dqlite_dbapi.cli.exit_status import DONE
from tests.support.directories import member_pid, url_in

pytestmark = pytest.mark.slow


def test_commands_start_the_member_of_a_dir_url_themselves(run, data_dir, tmp_path):
    url = url_in(data_dir)
    assert run("sql", url, "CREATE TABLE t AS SELECT 'tea' AS a").exit_code == DONE
    assert member_pid(data_dir) is None
    for words in (
        ("cluster", "ready", url),
        ("cluster", "status", url),
        ("dump", url, tmp_path / "copy.db"),
        ("restore", url_in(data_dir, "copy"), tmp_path / "copy.db"),
    ):
        done = run(*words)
        assert done.exit_code == DONE, done.stdout + done.stderr
    assert "tea" in run("sql", url_in(data_dir, "copy"), "SELECT a FROM t").stdout


@pytest.mark.parametrize("command", ["ready", "status"])
def test_ready_and_status_wait_for_the_member_that_they_started(
    run, data_dir, monkeypatch, command
):
    run("sql", url_in(data_dir), "SELECT 1")  # makes the directory; its member stops again
    health, checks = Client.health, []

    def behind_at_first(client, *arguments, **options):
        checks.append(found := health(client, *arguments, **options))
        behind = tuple(replace(each, is_behind=True, takes_part=False) for each in found.members)
        return replace(found, members=behind) if len(checks) < 3 else found

    monkeypatch.setattr(Client, "health", behind_at_first)
    assert run("cluster", command, url_in(data_dir), "--timeout", 30).exit_code == DONE


def test_a_link_and_its_directory_can_be_moved_together(run, data_dir, tmp_path, monkeypatch):
    (tmp_path / "old" / "db").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "old")
    with closing(standard.connect("db/shop.db")) as file:
        file.execute("CREATE TABLE t AS SELECT 'tea' AS a")
    assert run("link", "db/shop.db", "dqlite:///shop?dir=my data").exit_code == DONE
    monkeypatch.chdir("/")
    (tmp_path / "old").rename(data_dir)
    with closing(sqlite3.connect(data_dir / "db" / "shop.db")) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [("tea",)]
        assert member_pid(data_dir / "my data") is not None


def test_the_hint_for_a_missing_function_names_the_option(data_dir):
    with (
        closing(sqlite3.connect(url_in(data_dir))) as connection,
        pytest.raises(sqlite3.NotSupportedError, match=r"pass functions=\['dedent/1=textwrap:"),
    ):
        connection.create_function("dedent", 1, textwrap.dedent)
