"""Advice for those who name a database as they would name a SQLite file."""

from __future__ import annotations

import shlex
import sqlite3
from contextlib import closing

import pytest

from dqlite_dbapi import Client, NoLeader, connect, parse_options
from dqlite_dbapi.options import parser
from dqlite_dbapi.options.file_name_hints import unreachable_hint
from dqlite_dbapi.snapshot import restore, snapshot
from tests.support.directories import url_in
from tests.support.ports import reserve_port


@pytest.fixture
def closed_default(monkeypatch):
    """Make the default address one that refuses connections."""
    monkeypatch.delenv("DQLITE_CLUSTER", raising=False)
    with reserve_port() as port:
        monkeypatch.setattr(parser, "DEFAULT_PORT", port.getsockname()[1])
        yield


@pytest.mark.slow
def test_error_for_a_url_without_a_host_suggests_the_dir_option(
    driver_connect, closed_default, database
):
    url = f"dqlite:///{database}.db?connect_timeout=0.1&timeout=0.1"
    with Client(url) as client:
        for call in (
            lambda: driver_connect(url),
            client.leader,
            lambda: snapshot(url, timeout=0.1),
        ):
            with pytest.raises(NoLeader, match=r"no host was given.*\?dir="):
                call()


def test_host_that_looks_like_a_file_name_gets_a_hint_at_dir():
    for target in ("app.db", "db.sqlite3", "dqlite://app.db", "dqlite://./app.db"):
        assert "?dir=" in unreachable_hint(parse_options(target))
    for target in ("127.0.0.1:9001", "db1", "app.db:9002", "dqlite:///app.db?dir=data"):
        assert unreachable_hint(parse_options(target)) is None


def test_an_existing_folder_named_memory_stays_usable(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / ":memory:").mkdir()
    assert parse_options(dir=":memory:").dir == str(tmp_path / ":memory:")


@pytest.mark.slow
def test_a_sqlite_file_of_the_same_name_is_reported_until_it_is_imported(data_dir, own_log):
    data_dir.mkdir()
    for name in ("app.db", "imported.db"):
        with closing(sqlite3.connect(data_dir / name)) as file:
            file.execute("CREATE TABLE t AS SELECT 42")
    with closing(connect(url_in(data_dir, "app.db"))) as db:
        restore(url_in(data_dir, "imported.db"), data_dir / "imported.db")
        connect(url_in(data_dir, "imported.db")).close()
        [warning] = [each for each in own_log.messages if "SQLite file" in each]
        *_, url, source = shlex.split(warning.split("`")[1])
        restore(url, source)
        assert db.execute("SELECT * FROM t").fetchall() == [(42,)]
