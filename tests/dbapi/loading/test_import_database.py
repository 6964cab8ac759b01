"""A restore that replaces data is one commit, whichever way it takes."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

import dqlite_dbapi
from dqlite_dbapi import CommitUnknown, DataError, NotSupportedError, ProgrammingError
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.snapshot import load, restore
from dqlite_node import LocalCluster
from tests.support.logins import OLD

pytestmark = pytest.mark.slow

FILL = """
CREATE TABLE book (id INTEGER PRIMARY KEY, title TEXT); CREATE INDEX by_title ON book (title);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})
INSERT INTO book SELECT i, hex(randomblob(400)) FROM n;"""
NEW = 1500  #: rows, for more than one request


class Stop(Exception):
    pass


@pytest.fixture(scope="module")
def secured():
    functions = ["magnitude/1/deterministic=builtins:abs", "by_locale=locale:strcoll"]
    with LocalCluster(1, secret=OLD, functions=functions) as cluster:
        with dqlite_dbapi.Client(cluster.addresses, secret=OLD) as client:
            password = client.add_user("app")
        yield SimpleNamespace(
            addresses=cluster.addresses,
            logins={"operator": {"secret": OLD}, "app": {"user": "app", "password": password}},
        )


@pytest.fixture(params=["operator", "app"])
def user(request, secured, database):
    """The target for an operator, who sends pages, or for a user who has to send rows."""
    return parse(secured.addresses, database, **secured.logins[request.param])


@pytest.fixture
def operator(secured, database):
    return parse(secured.addresses, database, secret=OLD)


@pytest.fixture
def service(operator):
    """A connection to the target, which has 5 books."""
    with closing(dqlite_dbapi.connect(operator, autocommit=True)) as connection:
        connection.executescript(FILL.format(5))
        yield connection


@pytest.fixture
def backup(source, tmp_path):
    source.executescript(FILL.format(NEW))
    return tmp_path / "source.db"


def books(connection):
    return connection.execute("SELECT count(*) FROM book").fetchone()[0]


def stop_at_end(done, total):
    if done == total:
        raise Stop


# -- all or nothing


def test_readers_see_the_old_rows_until_they_see_all_new_ones(copies, user, service, backup):
    seen = []
    copies.restore(
        user, backup, overwrite=True, progress=lambda *rows: seen.append((*rows, books(service)))
    )
    assert len(seen) > 1
    assert seen == sorted(seen)
    assert seen[-1] == (NEW, NEW, 5)
    assert {count for _, _, count in seen} == {5}
    assert books(service) == NEW


def test_an_interrupted_restore_leaves_the_old_rows(copies, user, service, backup):
    with pytest.raises(Stop):
        copies.restore(user, backup, overwrite=True, progress=stop_at_end)
    service.execute("INSERT INTO book VALUES (6, 'the lock is free')")
    assert books(service) == 6


def test_batch_does_not_split_a_restore_that_replaces_data(operator, service, backup):
    with pytest.raises(Stop):
        restore(operator, backup, overwrite=True, batch=100, progress=stop_at_end)
    assert books(service) == 5


def test_an_open_reader_keeps_its_snapshot(user, service, backup):
    service.execute("BEGIN")
    assert books(service) == 5
    restore(user, backup, overwrite=True)
    assert books(service) == 5
    service.execute("COMMIT")
    assert books(service) == NEW


def test_writers_go_on_while_pages_are_sent_and_their_tokens_stay(operator, service, backup):
    writes = []

    def write(*_):
        writes.append(dqlite_dbapi.run_transaction(service, lambda db: db.execute("SELECT 1")))

    restore(operator, backup, overwrite=True, progress=write)
    assert service.execute("SELECT count(*) FROM dqlite_transactions").fetchone() == (len(writes),)


def test_pages_do_not_replace_what_was_written_to_an_empty_target_meanwhile(operator, backup):
    with closing(dqlite_dbapi.connect(operator, autocommit=True)) as other:
        with pytest.raises(ProgrammingError, match="not empty: it has the table mine"):
            restore(
                operator,
                backup,
                progress=lambda *_: other.execute("CREATE TABLE IF NOT EXISTS mine (a)"),
            )
        assert other.execute("SELECT name FROM sqlite_master").fetchall() == [("mine",)]


def test_a_plain_leader_replaces_only_what_is_safe_for_it(operator, service, backup, monkeypatch):
    monkeypatch.setattr(Session, "_read_description", lambda *_: None)
    monkeypatch.setattr("dqlite_dbapi.loading.import_database._SAFE_SIZE", 1 << 20)
    with pytest.raises(NotSupportedError, match="can replace only 1 MiB in one commit"):
        restore(operator, backup, overwrite=True)
    assert books(service) == 5


# -- lost connections


@pytest.mark.parametrize("mishap", ["request", "answer"])
def test_a_restore_whose_commit_is_lost_is_applied_once(
    copies, way, proxy, target, database, backup, mishap
):
    load(target, FILL.format(5))
    proxy.trigger = b"dqlite_replace" if way == "pages" else proxy.trigger
    proxy.mishaps.append(mishap)
    ends = []
    copies.restore(
        parse([proxy.address], database),
        backup,
        overwrite=True,
        progress=lambda done, total: ends.append(done == total),
    )
    assert proxy.mishaps == []
    assert sum(ends) == (2 if mishap == "request" else 1)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert books(connection) == NEW


@pytest.mark.usefixtures("no_receipts")
def test_a_restore_with_an_unknown_outcome_is_not_repeated(way, proxy, database, backup):
    proxy.trigger = b"dqlite_replace" if way == "pages" else proxy.trigger
    proxy.mishaps.append("answer")
    with pytest.raises(CommitUnknown):
        restore(parse([proxy.address], database), backup, overwrite=True)


@pytest.mark.usefixtures("way")
def test_a_restore_begins_again_at_the_next_leader(victims, database, backup):
    target = parse(victims.addresses, database)
    load(target, FILL.format(5))
    killed = []

    def kill_once(*_):
        if not killed:
            killed.append(victims.kill(victims.leader_index()))

    assert restore(target, backup, overwrite=True, progress=kill_once).rows == NEW
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert books(connection) == NEW


# -- which way a source takes


def has_free_pages(target, source):
    """Restore a source with free pages, which only arrive with the others."""
    source.executescript("CREATE TABLE gone AS SELECT zeroblob(50000); DROP TABLE gone")
    source.execute("CREATE TABLE t AS SELECT 'tea' AS a")
    assert restore(target, source, check=True).tables == {"t": 1}
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [("tea",)]
        return connection.execute("PRAGMA freelist_count").fetchone() != (0,)


def test_only_an_operator_sends_pages(user, source):
    assert has_free_pages(user, source) == (user.user is None)


@pytest.mark.parametrize(
    ("setting", "takes_pages"),
    [
        ("journal_mode = WAL", True),
        ("page_size = 1024", False),
        ("auto_vacuum = INCREMENTAL", False),
        ("encoding = 'UTF-16le'", False),
    ],
)
def test_the_format_of_a_source_chooses_pages_or_rows(operator, source, setting, takes_pages):
    source.execute(f"PRAGMA {setting}")
    assert has_free_pages(operator, source) == takes_pages


@pytest.mark.parametrize("reserved", [0, 12])
def test_a_source_in_memory_is_sent_as_pages_unless_they_reserve_bytes(operator, reserved):
    with closing(sqlite3.connect(":memory:")) as source:
        source.execute("PRAGMA user_version = 1")
        image = bytearray(source.serialize())
        image[20] = reserved
        image[105:107] = (4096 - reserved).to_bytes(2)  # where the cells of the first page begin
        source.deserialize(image)
        assert has_free_pages(operator, source) == (not reserved)


def test_rows_are_sent_without_room_for_a_temporary_copy(operator, source, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=20000))
    assert not has_free_pages(operator, source)


def test_a_source_in_a_transaction_is_restored_with_its_uncommitted_rows(operator, source):
    source.execute("CREATE TABLE t (a)")
    source.execute("INSERT INTO t VALUES (1)")
    assert restore(operator, source, check=True).rows == 1
    assert source.in_transaction


# -- what the members compute


def test_pages_are_checked_with_the_functions_and_collations_of_the_members(operator, source):
    source.create_function("magnitude", 1, abs, deterministic=True)
    source.create_collation("by_locale", lambda left, right: (left > right) - (left < right))
    source.executescript(
        "CREATE TABLE t (a CHECK (magnitude(a) < 9), b COLLATE by_locale UNIQUE);"
        "CREATE INDEX i ON t (magnitude(a)); INSERT INTO t VALUES (-2, 'x'), (1, 'y')"
    )
    assert restore(operator, source).rows == 2


def test_an_index_that_members_compute_differently_is_refused_until_they_build_it(
    operator, service, source
):
    source.create_function("magnitude", 1, lambda number: number, deterministic=True)
    source.executescript(
        "CREATE TABLE t (a); CREATE INDEX i ON t (magnitude(a)); INSERT INTO t VALUES (-2)"
    )
    with pytest.raises(DataError, match="row 1 missing from index i") as caught:
        restore(operator, source, overwrite=True)
    assert "recompute=True" in caught.value.hint
    assert books(service) == 5

    restore(operator, source, overwrite=True, recompute=True)
    assert service.execute("SELECT a FROM t WHERE magnitude(a) = 2").fetchall() == [(-2,)]


@pytest.mark.usefixtures("way")
def test_a_version_of_zero_replaces_the_old_one(copies, target, source):
    source.execute("CREATE TABLE t (n)")
    with closing(dqlite_dbapi.connect(target, autocommit=True)) as db:
        db.executescript("CREATE TABLE old (n); PRAGMA user_version = 9")
        copies.restore(target, source, overwrite=True)
        assert db.execute("PRAGMA user_version").fetchone() == (0,)


def test_a_source_in_the_middle_of_a_write_is_refused(copies, target, source):
    source.autocommit = True
    source.execute("CREATE TABLE t (n)")
    cursor = source.execute("INSERT INTO t VALUES (1), (2), (3) RETURNING n")
    with pytest.raises(dqlite_dbapi.ProgrammingError, match="middle of a write"):
        copies.restore(target, source)
    cursor.close()
