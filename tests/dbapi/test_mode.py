"""The option `mode`: with `ro`, no public method changes data."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest
from click.testing import CliRunner

import dqlite_dbapi
from dqlite_dbapi import InterfaceError, OperationalError, aio, parse_options, snapshot
from dqlite_dbapi.aio import snapshot as aio_snapshot
from dqlite_dbapi.cli.main import cli

URL = "dqlite://127.0.0.1:1/app"
INSERT = "INSERT INTO t VALUES (9, 'nine')"
COUNT = "SELECT count(*) FROM t"
WRITES = [
    *(INSERT, f"{INSERT} RETURNING id", "DELETE FROM t", "DROP TABLE t", "VACUUM", "ANALYZE"),
    *("CREATE TABLE IF NOT EXISTS u (x)", "PRAGMA user_version = 3", "BEGIN IMMEDIATE"),
]
#: Arguments of the methods of `Client` that change something. No member has this id.
CHANGES = {
    "add": (7, "127.0.0.1:1"),
    "assign": (7, 2),
    "remove": (7,),
    "transfer": (7,),
    "weight": ("127.0.0.1:1", 1),
    "cancel": (0,),
    "terminate": (0,),
    "drop_database": ("missing",),
    "add_user": ("ann",),
    "change_user": ("ann",),
    "rotate_password": ("ann",),
    "finish_rotation": ("ann",),
    "remove_user": ("ann",),
}
READS = {
    *("leader", "cluster", "describe", "inspect", "profile", "databases", "users", "files"),
    *("read_file", "write_locks", "commits", "dump", "health", "verify", "watch", "close"),
}


@pytest.fixture
def url(single, database):
    """The read-only URL of a database with a table `t`, which the test must leave as it is."""
    url = f"dqlite://{single.addresses[0]}/{database}"
    with closing(dqlite_dbapi.connect(url, autocommit=True)) as db:
        db.executescript("CREATE TABLE t (id, value); INSERT INTO t VALUES (1, 'one')")
        before = list(db.iterdump()), db.execute("PRAGMA user_version").fetchone()
        yield f"{url}?mode=ro"
        assert (list(db.iterdump()), db.execute("PRAGMA user_version").fetchone()) == before


@pytest.fixture
def sources(tmp_path):
    """A folder with a SQLite file, a script and a CSV file."""
    with closing(sqlite3.connect(tmp_path / "new.db")) as file:
        file.execute("CREATE TABLE new (x)")
    (tmp_path / "new.sql").write_text("CREATE TABLE new (x);")
    (tmp_path / "t.csv").write_text("id,value\n5,five\n")
    return tmp_path


def refused():
    return pytest.raises(OperationalError, match=r"(?s)read-?only.*mode=ro")


@pytest.mark.parametrize(("mode", "creates"), [("ro", False), ("RW", False), ("rwc", True)])
def test_mode_decides_whether_a_database_is_created(mode, creates):
    assert parse_options(f"{URL}?mode={mode}").create is creates
    assert parse_options(URL, mode=mode, create=creates).create is creates
    assert parse_options(parse_options(URL, create=not creates), mode=mode).create is creates
    assert parse_options(replace(parse_options(URL), mode=mode)).create is creates
    with pytest.raises(InterfaceError, match="contradicts create"):
        parse_options(f"{URL}?mode={mode}&create={not creates}")


def test_wrong_mode_lists_the_right_ones():
    with pytest.raises(InterfaceError, match="'memory'; it must be ro, rw or rwc"):
        parse_options(f"{URL}?mode=memory")


@pytest.mark.parametrize("mode", ["ro", "rw"])
def test_database_must_exist(connect, mode):
    with pytest.raises(OperationalError, match="there is no database"):
        connect(mode=mode)


@pytest.mark.parametrize(
    "options", [{}, {"autocommit": True}, {"begin": "immediate"}, {"begin": "concurrent"}], ids=str
)
def test_connection_reads_and_does_not_write(url, connect, options):
    db = connect(mode="ro", **options)
    calls = [
        *(lambda sql=sql: db.execute(sql) for sql in WRITES),
        lambda: db.executemany("INSERT INTO t VALUES (?, 0)", [(n,) for n in range(100)]),
        lambda: db.executescript(f"{INSERT}; DROP TABLE t"),
        lambda: db.execute_batch([(INSERT, ()), ("DELETE FROM t", ())]),
    ]
    for call in calls:
        with refused():
            call()
        db.rollback()
    db.execute("PRAGMA optimize = 0x10002")
    assert db.execute(COUNT).fetchone() == (1,)
    db.commit()
    assert db.acquire_lock("report")


def test_run_transaction_only_reads(url, driver, driver_open):
    db = driver_open(mode="ro")
    assert driver.run(db, lambda db: db.execute(COUNT).fetchone()) == (1,)
    with refused():
        driver.run(db, lambda db: db.execute(INSERT))


def test_mode_outlasts_a_reconnect(url, connect, single):
    db = connect(mode="ro")
    with dqlite_dbapi.Client(single.addresses) as client:
        assert client.terminate(db.execute("SELECT dqlite_session()").fetchone()[0])
    assert db.execute(COUNT).fetchone() == (1,)
    with refused():
        db.execute(INSERT)


def test_pool_lends_no_connection_that_was_made_writable(url):
    with dqlite_dbapi.ConnectionPool(url, min_size=1, max_size=1) as pool:
        with pool.connection() as db:
            db.execute("PRAGMA query_only = OFF")
        with refused(), pool.connection() as db:
            db.execute(INSERT)


def test_load_and_restore_are_refused(url, sources):
    with refused():
        snapshot.restore(url, sources / "new.db", overwrite=True)
    with refused():
        snapshot.load(url, sources / "new.sql", overwrite=True)
    with refused():
        asyncio.run(aio_snapshot.restore(url, sources / "new.db", overwrite=True))


def test_client_changes_nothing(url):
    client = dqlite_dbapi.Client(url)
    methods = {name for name in dir(client) if name[0] != "_" and callable(getattr(client, name))}
    assert methods == {*CHANGES, *READS}
    assert client.leader()

    for name, arguments in CHANGES.items():
        keywords = {"role": "reader"} if name == "change_user" else {}
        with refused():
            getattr(client, name)(*arguments, **keywords)
        with refused():
            asyncio.run(getattr(aio.AsyncClient(url), name)(*arguments, **keywords))


def test_commands_read_and_do_not_write(url, database, sources, monkeypatch):
    monkeypatch.chdir(sources)
    for words in (["sql", url, COUNT], ["dump", url, "copy.db"], ["cluster", "status", url]):
        done = CliRunner().invoke(cli, words, catch_exceptions=False)
        assert done.exit_code == 0, done.stderr

    for words in (
        ["sql", url, INSERT],
        ["load", url, "new.sql", "--overwrite"],
        ["load", url, "t.csv", "--table", "t"],
        ["restore", url, "new.db", "--overwrite"],
        ["drop-database", url, database, "--yes"],
    ):
        done = CliRunner().invoke(cli, words, catch_exceptions=False)
        assert done.exit_code != 0
        assert "mode=ro" in done.stderr, words


def test_all_fields_of_options_with_create_false_can_be_passed_as_keywords():
    options = dqlite_dbapi.parse_options("dqlite://db1/app", create=False)
    keywords = {name: getattr(options, name) for name in ("create", "mode")}
    assert dqlite_dbapi.parse_options("dqlite://db1/app", **keywords) == options
