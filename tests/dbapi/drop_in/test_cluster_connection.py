"""`dqlite_dbapi.sqlite3` on a database of a cluster, with the habits of `sqlite3`."""

from __future__ import annotations

import json
import sqlite3 as standard
import subprocess
import sys
from contextlib import closing
from decimal import Decimal
from itertools import product

import pytest
import sqlite_vec

from dqlite_dbapi import sqlite3
from dqlite_dbapi.drop_in.cluster_connection import ClusterConnection
from dqlite_dbapi.drop_in.link_files import write_link
from dqlite_node import LocalCluster
from tests.support.components import need
from tests.support.swallow import SwallowingProxy

pytestmark = pytest.mark.versions

ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"


@pytest.fixture
def open_one(linked):
    """Open connections to the linked database; all are closed at the end."""
    opened = []

    def connect(**options):
        opened.append(sqlite3.connect(linked, **options))
        return opened[-1]

    yield connect
    for connection in opened:
        connection.close()


@pytest.fixture
def connection(open_one):
    return open_one()


def test_rows_written_through_a_link_reach_the_cluster(connection, url):
    connection.execute("CREATE TABLE t (a)")
    with connection:
        connection.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)])
    with closing(sqlite3.connect(url)) as other:
        assert other.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]


def test_transactions_begin_as_in_sqlite3(connection):
    connection.execute("CREATE TABLE t (a)")
    assert not connection.in_transaction
    connection.execute("INSERT INTO t VALUES (1)")
    assert connection.in_transaction
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_write_that_starts_with_a_cte_autocommits(connection, open_one):
    """In `sqlite3` too, so programs do not commit it."""
    connection.execute("CREATE TABLE t (a)")
    connection.execute("WITH x AS (SELECT 5) INSERT INTO t SELECT * FROM x")
    assert not connection.in_transaction
    assert open_one().execute("SELECT * FROM t").fetchall() == [(5,)]


def test_insert_into_a_missing_table_begins_no_transaction(open_one):
    """Programs that expect it do not roll back, and would keep others from writing."""
    connection = open_one(isolation_level="IMMEDIATE")
    with pytest.raises(standard.OperationalError, match="no such table"):
        connection.execute("INSERT INTO t VALUES (1)")
    assert not connection.in_transaction
    open_one(timeout=0).execute("CREATE TABLE t (a UNIQUE)")
    with pytest.raises(standard.IntegrityError):
        connection.executemany("INSERT INTO t VALUES (?)", [(1,), (1,)])
    assert connection.in_transaction


def test_fetching_without_a_result_returns_no_rows(connection):
    cursor = connection.execute("CREATE TABLE t (a)")
    assert (cursor.fetchone(), cursor.fetchall(), cursor.fetchmany(3)) == (None, [], [])
    assert list(connection.execute("-- only a comment")) == []
    assert list(connection.execute("")) == []


def test_description_has_only_column_names(connection):
    cursor = connection.execute("SELECT 1 AS one")
    assert cursor.description == (("one", None, None, None, None, None, None),)
    assert connection.execute("CREATE TABLE t (a)").description is None


def test_errors_are_those_of_sqlite3(connection):
    connection.execute("CREATE TABLE user (email UNIQUE)")
    connection.execute("INSERT INTO user VALUES ('a')")
    with pytest.raises(standard.IntegrityError) as caught:
        connection.execute("INSERT INTO user VALUES ('a')")
    assert str(caught.value) == "UNIQUE constraint failed: user.email"
    assert caught.value.sqlite_errorname == "SQLITE_CONSTRAINT_UNIQUE"
    connection.execute("CREATE TABLE item (id INTEGER PRIMARY KEY)")
    with pytest.raises(standard.IntegrityError, match="datatype mismatch"):
        connection.execute("INSERT INTO item VALUES ('a')")


def test_errors_have_the_names_of_sqlite3(connection, open_one):
    """Peewee recognises them by these."""
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(standard.OperationalError) as caught:
        open_one(timeout=-1).execute("INSERT INTO t VALUES (2)")
    assert type(caught.value).__name__ == "OperationalError"
    assert str(caught.value) == "database is locked"


@pytest.mark.slow
def test_read_errors_have_the_class_names_of_sqlite3(url):
    with (
        closing(sqlite3.connect(f"{url}?timeout=0.5")) as connection,
        pytest.raises(standard.OperationalError) as caught,
    ):
        connection.execute(ENDLESS)
    assert type(caught.value).__name__ == "OperationalError"


def test_foreign_keys_are_off(connection):
    assert connection.execute("PRAGMA foreign_keys").fetchone() == (0,)


def test_connection_and_cursor_subclasses_work_as_factories(linked):
    class Loud(sqlite3.Cursor):
        def execute(self, sql, parameters=()):
            return super().execute(sql.replace("%s", "?"), parameters)

    class Owner(sqlite3.Connection):
        def cursor(self, factory=Loud):
            return super().cursor(factory)

    with closing(sqlite3.connect(linked, factory=Owner)) as connection:
        assert isinstance(connection, Owner)
        cursor = connection.execute("SELECT %s", (5,))
        assert isinstance(cursor, Loud)
        assert cursor.connection is connection
        assert cursor.fetchone() == (5,)


def test_row_factory_gives_access_by_column_name(connection):
    connection.row_factory = sqlite3.Row
    row = connection.execute("SELECT 1 AS one").fetchone()
    assert isinstance(row, sqlite3.Row)
    assert (row["one"], row.keys()) == (1, ["one"])


def test_module_level_converters_are_applied(open_one, monkeypatch):
    monkeypatch.setattr(sqlite3, "converters", dict(sqlite3.converters))
    sqlite3.register_converter("JSON", json.loads)
    sqlite3.register_converter("money", lambda raw: Decimal(raw.decode()))
    try:
        typed = open_one(detect_types=sqlite3.PARSE_DECLTYPES)
        typed.execute("CREATE TABLE t (a json, b MONEY(10, 2) NOT NULL, c text, d BOOLEAN)")
        typed.execute("""INSERT INTO t VALUES ('{"x": 1}', '2.50', '3', 1)""")
        assert typed.execute("SELECT * FROM t").fetchone() == ({"x": 1}, Decimal("2.50"), "3", 1)
    finally:
        for name in ("JSON", "MONEY"):
            standard.converters.pop(name)


def test_empty_text_in_a_date_column_is_read_as_none(open_one):
    typed = open_one(detect_types=sqlite3.PARSE_DECLTYPES)
    typed.execute("CREATE TABLE t (a DATE, b TIMESTAMP)")
    typed.execute("INSERT INTO t VALUES ('', '')")
    assert typed.execute("SELECT * FROM t").fetchone() == (None, None)


def test_objects_are_adapted_through_conform(connection):
    class Point:
        def __conform__(self, protocol):
            return "1;2" if protocol is sqlite3.PrepareProtocol else None

    assert connection.execute("SELECT ?", (Point(),)).fetchone() == ("1;2",)


def test_iterdump_includes_uncommitted_rows(connection):
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (1)")
    assert 'INSERT INTO "t" VALUES(1);' in list(connection.iterdump())


def test_backup_round_trips_through_a_file(connection, url, tmp_path):
    connection.execute("CREATE TABLE t (a)")
    with connection:
        connection.execute("INSERT INTO t VALUES (1)")
    with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        connection.backup(copy)
        assert copy.execute("SELECT * FROM t").fetchall() == [(1,)]
        copy.execute("INSERT INTO t VALUES (2)")
        copy.commit()
        copy.backup(connection)
        assert connection.execute("SELECT * FROM t").fetchall() == [(1,), (2,)]
    with closing(sqlite3.connect(url)) as same, pytest.raises(standard.NotSupportedError):
        connection.backup(same)
    assert connection.execute("SELECT * FROM t").fetchall() == [(1,), (2,)]


def test_function_that_members_lack_is_refused_with_a_hint(connection):
    with pytest.raises(standard.NotSupportedError, match=r"--functions title/1=json:loads"):
        connection.create_function("title", 1, json.loads)
    with pytest.raises(standard.NotSupportedError, match="--functions title/1=MODULE:NAME"):
        connection.create_function("title", narg=1, func=lambda value: value)
    with pytest.raises(standard.NotSupportedError, match="--functions title/1=MODULE:NAME"):
        connection.create_function("title", 1, json.JSONEncoder().encode)
    with pytest.raises(standard.NotSupportedError, match="--functions turned=json:loads"):
        connection.create_collation("turned", json.loads)
    connection.create_function("title", 1, None)


@pytest.mark.programs
def test_members_have_djangos_regexp_and_lack_its_other_functions(connection, open_one):
    functions = need("django.db.backends.sqlite3._functions", "'Django>=5.2'")
    with pytest.raises(standard.NotSupportedError, match="--functions django"):
        connection.create_function("django_date_extract", 2, functions._sqlite_datetime_extract)
    typed = open_one(detect_types=sqlite3.PARSE_DECLTYPES)
    typed.create_function("regexp", 2, functions._sqlite_regexp, deterministic=True)


def test_overriding_a_built_in_function_is_refused(connection):
    with pytest.raises(standard.NotSupportedError, match="'lower'"):
        connection.create_function("lower", 1, str.lower)


@pytest.mark.slow
def test_load_extension_accepts_only_extensions_that_members_have(url):
    path = sqlite_vec.loadable_path()
    with closing(ClusterConnection(url)) as connection:
        connection.enable_load_extension(True)  # programs do so before they need one
        with pytest.raises(standard.NotSupportedError, match=f"--extension {path}"):
            connection.load_extension(path)
    with (
        LocalCluster(1, extensions=[path]) as cluster,
        closing(ClusterConnection(f"dqlite://{cluster.addresses[0]}/app")) as connection,
    ):
        connection.load_extension(path)
        assert connection.execute("SELECT vec_length('[1, 2]')").fetchone() == (2,)


def test_setconfig_takes_effect_or_is_refused(url):
    keys, triggers, defensive, quotes = 1002, 1003, 1010, 1013  # SQLITE_DBCONFIG_*
    with closing(ClusterConnection(url)) as connection:
        connection.setconfig(keys)
        assert connection.getconfig(keys)
        assert connection.execute("PRAGMA foreign_keys").fetchone() == (1,)
        connection.setconfig(quotes, False)
        connection.setconfig(defensive, False)  # as Synapse does
        connection.setconfig(triggers, True)
        with pytest.raises(standard.NotSupportedError, match="setconfig"):
            connection.setconfig(triggers, False)


def test_statements_may_be_as_large_as_the_limits_say(url):
    """Django 6 asks for them, and with DEBUG selects QUOTE(?) as often as they allow."""
    length, columns, parameters = 0, 2, 9  # SQLITE_LIMIT_*
    with closing(ClusterConnection(url, detect_types=sqlite3.PARSE_DECLTYPES)) as connection:
        most = connection.getlimit(parameters)
        sql = f"SELECT 1 IN ({','.join('?' * most)})"
        assert connection.execute(sql, range(most)).fetchone() == (1,)
        wide = connection.getlimit(columns)
        row = connection.execute(f"SELECT {', '.join(['QUOTE(?)'] * wide)}", range(wide)).fetchone()
        assert len(row) == wide
        assert connection.setlimit(parameters, 1) == most
        with pytest.raises(standard.OperationalError, match="too many SQL variables"):
            connection.execute("SELECT ?, ?", (1, 2))
        assert connection.setlimit(parameters, 10**9) == 1
        assert connection.getlimit(parameters) == most
        with pytest.raises(standard.NotSupportedError, match="setlimit"):
            connection.setlimit(length, 100)


def test_sqlite_version_exceeds_neither_the_local_nor_the_members_version(connection):
    (text,) = connection.execute("SELECT sqlite_version()").fetchone()
    members = tuple(map(int, text.split(".")))
    assert min(standard.sqlite_version_info, (3, 53)) <= sqlite3.sqlite_version_info
    assert sqlite3.sqlite_version_info <= min(standard.sqlite_version_info, members)


def test_authorizer_and_vacuum_into_raise_not_supported(connection):
    with pytest.raises(standard.NotSupportedError, match="set_authorizer"):
        connection.set_authorizer(print)
    connection.set_authorizer(None)
    connection.execute("CREATE TABLE t (a)")
    with pytest.raises(standard.NotSupportedError) as caught:
        connection.execute("VACUUM INTO 'copy.db'")
    assert "dqlite-py dump" in caught.value.hint


def test_a_progress_handler_ends_a_statement(connection):
    """Datasette limits the time of each statement so, and compares the text of the error."""
    calls = iter([0, 0, 1])
    connection.set_progress_handler(lambda: next(calls), 1000)
    with pytest.raises(standard.OperationalError) as caught:
        connection.execute(ENDLESS)
    assert caught.value.args == ("interrupted",)
    connection.set_progress_handler(None, 1000)
    assert connection.execute("SELECT 1").fetchone() == (1,)
    connection.close()
    with pytest.raises(standard.ProgrammingError, match="closed"):
        connection.set_progress_handler(None, 1000)


def test_read_only_uri_refuses_writes(linked):
    with closing(sqlite3.connect(f"file:{linked}?mode=ro", uri=True)) as connection:
        assert connection.execute("SELECT 1").fetchone() == (1,)
        with pytest.raises(standard.OperationalError, match="readonly"):
            connection.execute("CREATE TABLE t (a)")
        with closing(standard.connect(":memory:")) as source:
            source.execute("CREATE TABLE t (a)")
            with pytest.raises(standard.OperationalError, match="readonly"):
                connection._real.restore_from(source)


def test_a_commit_whose_answer_is_lost_succeeds(proxy, database, tmp_path):
    write_link(tmp_path / "app.db", f"dqlite://{proxy.address}/{database}")
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.execute("CREATE TABLE t (a)")
        proxy.mishaps.append("answer")
        with db:
            db.execute("INSERT INTO t VALUES (1)")
        assert (db.execute("SELECT a FROM t").fetchall(), proxy.mishaps) == ([(1,)], [])


def test_an_unknown_commit_keeps_its_attributes_and_advice(single, database, tmp_path):
    with SwallowingProxy(single.addresses[0]) as proxy:
        write_link(tmp_path / "app.db", f"dqlite://{proxy.address}/{database}?failover=raise")
        with closing(sqlite3.connect(tmp_path / "app.db")) as db:
            db.execute("CREATE TABLE t (a)")
            db.execute("INSERT INTO t VALUES (1)")
            proxy.mishaps.append("answer")
            for _ in range(2):
                with pytest.raises(standard.OperationalError, match="idempotency key") as caught:
                    db.commit()
                error = caught.value
                assert (type(error).__name__, error.token) == ("OperationalError", None)
                assert (error.is_ambiguous, error.is_disconnect) == (True, True)
                assert not error.is_retryable


@pytest.mark.slow
def test_attributes_behave_as_on_a_file(linked, tmp_path):
    def observe(connection, steps):
        with closing(connection):
            for name, value in steps:
                setattr(connection, name, value)
            connection.commit()  # a file begins as soon as `autocommit` is False; we begin later
            connection.execute("INSERT INTO t VALUES (1)")
            connection.rollback()
            stored = connection.execute("DELETE FROM t").rowcount
            connection.commit()
            return stored, [getattr(connection, name) for name in dict(known)]

    known = [("isolation_level", value) for value in (None, "", "IMMEDIATE")]
    known += [("autocommit", value) for value in (True, False, -1)]
    places = [(standard, tmp_path / "file.db"), (sqlite3, linked)]
    for module, place in places:
        with closing(module.connect(place)) as connection:
            connection.execute("CREATE TABLE t (x)")
    for first, *steps in product(known, repeat=3):
        on_file, ours = (observe(each.connect(at, **dict([first])), steps) for each, at in places)
        assert ours == on_file, (first, steps)


BACKS_UP = """
import sys
from dqlite_dbapi import sqlite3 as replacement

replacement.install()
import sqlite3

source, target = sqlite3.connect(":memory:"), sqlite3.connect(sys.argv[1])
source.executescript("CREATE TABLE copied (n); ATTACH ':memory:' AS other")
source.backup(target)
try:
    source.backup(target, name="other")
except sqlite3.NotSupportedError:
    print(target.execute("SELECT count(*) FROM copied").fetchone())
"""


@pytest.mark.slow
def test_backup_into_a_cluster_works_where_sqlite3_is_replaced(url):
    done = subprocess.run([sys.executable, "-c", BACKS_UP, url], capture_output=True, check=True)
    assert done.stdout.strip() == b"(0,)"
