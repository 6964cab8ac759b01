"""`dqlite_dbapi.sqlite3` on files, where Python's own module does the work; its named locks."""

from __future__ import annotations

import sqlite3 as standard
import subprocess
import sys
from contextlib import closing

import pytest

from dqlite_dbapi import sqlite3

pytestmark = [pytest.mark.slow, pytest.mark.versions]


@pytest.fixture
def connection():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


def test_every_name_of_sqlite3_is_there():
    names = {name for name in dir(standard) if not name.startswith("_")}
    assert [name for name in names if not hasattr(sqlite3, name)] == []
    for kind in ("Connection", "Cursor"):
        public = {name for name in dir(getattr(standard, kind)) if not name.startswith("_")}
        assert public <= {*dir(getattr(sqlite3, kind))}


def test_local_databases_are_handled_by_the_standard_sqlite3(connection, tmp_path):
    connection.create_function("twice", 1, lambda value: 2 * value)
    assert connection.execute("SELECT twice(4)").fetchone() == (8,)
    with closing(sqlite3.connect(tmp_path / "local.db")) as local:
        local.execute("CREATE TABLE t (a)")
    with closing(standard.connect(tmp_path / "local.db")) as local:
        assert local.execute("SELECT name FROM sqlite_master").fetchall() == [("t",)]


def test_attributes_are_forwarded_to_the_wrapped_connection(connection):
    connection.row_factory = sqlite3.Row
    connection.isolation_level = None
    assert connection.execute("SELECT 1 AS one").fetchone()["one"] == 1
    assert connection.isolation_level is None
    assert connection.IntegrityError is standard.IntegrityError


def test_a_cursor_needs_a_connection():
    with pytest.raises(TypeError):
        sqlite3.Cursor(None)


def test_a_subclass_has_to_call_init():
    class Lazy(sqlite3.Connection):
        def __init__(self, name):
            pass

    with pytest.raises(standard.ProgrammingError, match=r"Base Connection\.__init__ not called"):
        Lazy(":memory:").cursor()


def test_install_replaces_later_imports():
    code = (
        "import dqlite_dbapi.sqlite3 as ours; ours.install()\n"
        "import sqlite3, sqlite3.dump\n"
        "from sqlite3 import dbapi2\n"
        "assert sqlite3 is dbapi2 is ours"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_only_connections_to_a_cluster_have_named_locks(linked):
    with closing(sqlite3.connect(linked)) as first, closing(sqlite3.connect(linked)) as second:
        with first.lock("job"):
            assert not second.acquire_lock("job", blocking=False)
        assert second.acquire_lock("job", blocking=False)
        second.release_lock("job")
        first.lock = "the program's own"
        assert first.lock == "the program's own"
    with closing(sqlite3.connect(":memory:")) as file:
        assert not hasattr(file, "lock")
