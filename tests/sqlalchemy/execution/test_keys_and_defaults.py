"""Warnings of foreign keys that are off, and of defaults that cannot run."""

from __future__ import annotations

import sqlite3

import pytest
import sqlalchemy as sa

from tests.support.migrations import run_revisions

pytestmark = pytest.mark.oldest

KEYS = "sqlalchemy_dqlite.foreign_keys"
like_a_file = pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])


@pytest.fixture(params=["dqlite", "dqlite+aio", "sqlite+dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


def make_family(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE parent (id INTEGER PRIMARY KEY)")
        connection.exec_driver_sql("CREATE TABLE child (id INTEGER REFERENCES parent (id))")


def count_warnings(caplog):
    return sum(record.name == KEYS for record in caplog.records)


@like_a_file
def test_foreign_keys_that_are_off_are_reported_once(make_engine, caplog):
    """A program switches them on only if the connection is one of `sqlite3`."""

    def enforce(connection, _record):
        if isinstance(connection, sqlite3.Connection):
            connection.execute("PRAGMA foreign_keys = ON").close()

    for is_first in (True, False):  # the second engine finds the tables of the first one
        engine = make_engine()
        sa.event.listen(engine, "connect", enforce)
        if is_first:
            make_family(engine)
        for _ in range(2):
            with engine.connect() as connection:
                connection.exec_driver_sql("SELECT 1")
        assert count_warnings(caplog) == 1
        caplog.clear()


@pytest.mark.parametrize("chosen", ["url", "event"])
def test_explicit_foreign_keys_setting_suppresses_the_warning(make_engine, caplog, chosen):
    engine = make_engine("&foreign_keys=false" if chosen == "url" else "")
    if chosen == "event":
        sa.event.listen(
            engine, "connect", lambda driver, _: driver.execute("PRAGMA foreign_keys = ON").close()
        )
    make_family(engine)
    assert count_warnings(caplog) == 0


@like_a_file
def test_the_check_for_foreign_keys_takes_no_lock(make_engine, caplog):
    make_family(make_engine("&foreign_keys=false"))
    with make_engine("&foreign_keys=false").begin() as writer:
        writer.exec_driver_sql("INSERT INTO parent VALUES (1)")
        engine = make_engine("&begin=immediate&busy_timeout=0.01")
        assert sa.inspect(engine).get_table_names() == ["child", "parent"]
    assert count_warnings(caplog) == 1


@like_a_file
def test_foreign_key_added_by_alter_table_warns_that_enforcement_is_off(db, caplog):
    with db.begin() as connection:
        connection.exec_driver_sql('CREATE TABLE t (id INTEGER PRIMARY KEY, " references ")')
        assert count_warnings(caplog) == 0
        connection.exec_driver_sql("alter table t add up\nreferences t")
    assert count_warnings(caplog) == 1


def test_default_that_calls_an_unknown_function_logs_a_warning(db, caplog):
    with db.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE t (a DEFAULT (date('now')), b DEFAULT (nextval('s')), c DEFAULT 'f()')")
        run("ALTER TABLE t ADD COLUMN d DEFAULT (now())")
        run("CREATE TABLE copy AS SELECT 'default'")
        run("INSERT INTO t (b, d) VALUES (1, 2)")
    assert sa.inspect(db).get_table_names() == ["copy", "t"]
    first, second = caplog.messages
    assert "column b" in first
    assert "nextval" in first
    assert "(now()) of column d" in second


def test_migration_that_suspends_foreign_keys_logs_no_warning(make_engine, caplog):
    def add_table(op):
        op.create_table("other", sa.Column("up", sa.Integer, sa.ForeignKey("parent.id")))

    make_family(make_engine("&foreign_keys=true"))
    with make_engine(connect_args={"foreign_keys": True}).connect() as connection:
        run_revisions(connection, [add_table])
    assert count_warnings(caplog) == 0
