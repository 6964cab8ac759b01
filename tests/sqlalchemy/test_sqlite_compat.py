"""Habits of programs that were written for SQLite, with a URL of a dialect named `sqlite`."""

from __future__ import annotations

import datetime as dt
import sqlite3
import time

import pytest
import sqlalchemy as sa

pytestmark = pytest.mark.oldest


@pytest.fixture(params=["sqlite+dqlite", "sqlite+aiodqlite"])
def scheme(request):
    return request.param


def test_timeout_in_connect_args_sets_the_busy_timeout(make_engine):
    engine = make_engine(connect_args={"timeout": 20, "check_same_thread": False})
    with engine.connect() as connection:
        options = connection.connection.dbapi_connection.options
    assert (options.busy_timeout, options.timeout) == (20, 40)
    engine = make_engine("&timeout=7")
    with engine.connect() as connection:
        options = connection.connection.dbapi_connection.options
    assert (options.busy_timeout, options.timeout) == (5, 7)


@pytest.mark.parametrize(("query", "is_limited"), [("", False), ("&timeout=30", True)])
def test_only_the_url_timeout_counts_as_an_explicit_statement_timeout(
    make_engine, query, is_limited
):
    with make_engine(query, connect_args={"timeout": 30.0}).connect() as connection:
        driver = connection.connection.dbapi_connection
        assert (driver.options.busy_timeout, driver.executor.is_timeout_set) == (30, is_limited)


def test_dates_round_trip_with_detect_types_and_native_datetime(make_engine):
    """From "Compatibility with sqlite3 'native' date and datetime types" of SQLAlchemy's pages."""
    kinds = sa.Date, sa.TIMESTAMP, sa.DateTime
    table = sa.Table("t", sa.MetaData(), *(sa.Column(kind.__name__, kind) for kind in kinds))
    moment = dt.datetime(2026, 1, 31, 12, 30)
    engine = make_engine(
        connect_args={"detect_types": sqlite3.PARSE_DECLTYPES}, native_datetime=True
    )
    table.create(engine)
    with engine.begin() as connection:
        connection.execute(table.insert().values((moment.date(), moment, moment)))
        assert connection.execute(sa.select(table)).one() == (moment.date(), moment, moment)


def test_wal_checkpoint_and_optimize_answer_as_on_sqlite(make_engine):
    with make_engine(isolation_level="AUTOCOMMIT").connect() as connection:
        run = connection.exec_driver_sql
        assert run("PRAGMA wal_checkpoint(TRUNCATE)").one() == (0, 0, 0)
        assert run("PRAGMA wal_checkpoint").one()._fields == ("busy", "log", "checkpointed")
        run("CREATE TABLE item (a UNIQUE)")
        run("INSERT INTO item VALUES (1)")
        assert run("PRAGMA optimize").all() == []
        assert run("SELECT tbl FROM sqlite_stat1").all() == [("item",)]


def test_error_messages_match_those_of_sqlite_exactly(make_engine):
    engine = make_engine()
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE item (a UNIQUE, b NOT NULL)")
        connection.exec_driver_sql("INSERT INTO item VALUES (1, 1)")
    for sql, text in (
        ("INSERT INTO item VALUES (1, 1)", "UNIQUE constraint failed: item.a"),
        ("INSERT INTO item VALUES (2, NULL)", "NOT NULL constraint failed: item.b"),
        ("SELECT * FROM basket", "no such table: basket"),
    ):
        with engine.connect() as connection, pytest.raises(sa.exc.DBAPIError) as caught:
            connection.exec_driver_sql(sql)
        assert str(caught.value.orig) == text


@pytest.mark.parametrize("returning", ["", " RETURNING a"])
def test_write_fails_as_database_is_locked_after_the_busy_timeout(make_engine, returning):
    engine = make_engine("&busy_timeout=0.2")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE item (a)")
    with engine.connect() as writer, engine.connect() as other:
        writer.exec_driver_sql("INSERT INTO item VALUES (1)")
        begun = time.monotonic()
        with pytest.raises(sa.exc.OperationalError) as caught:
            other.exec_driver_sql(f"INSERT INTO item VALUES (2){returning}")
        assert time.monotonic() - begun >= 0.2
        assert str(caught.value.orig) == "database is locked"
        assert caught.value.orig.sqlite_errorcode == sqlite3.SQLITE_BUSY
