"""No connection returns to a pool with a transaction, whatever has failed."""

from __future__ import annotations

import asyncio
import gc
from contextlib import closing, contextmanager
from itertools import product

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

import dqlite_dbapi
from sqlalchemy_dqlite import run_transaction

GOOD, ORPHAN = "INSERT INTO t VALUES (1, NULL)", "INSERT INTO t VALUES (1, 2)"
PARENT = "INSERT INTO t VALUES (2, NULL)"
ENGINES = [
    *product(["dqlite", "dqlite+aio"], [None], ["deferred", "concurrent"]),
    *product(
        ["dqlite", "dqlite+aio"], [sa.StaticPool, sa.AssertionPool, sa.NullPool], ["deferred"]
    ),
    ("dqlite", sa.SingletonThreadPool, "deferred"),
]
RESETS = ["rollback", "commit", None]


@pytest.fixture
def other(members, database):
    """A writer on another machine."""
    with closing(dqlite_dbapi.connect(members.addresses, database, autocommit=True)) as db:
        db.execute("CREATE TABLE t (id PRIMARY KEY, up REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
        yield db


def assert_nothing_is_left(engine, other):
    other.execute("INSERT INTO t VALUES (3, NULL)")
    with engine.begin() as connection:
        connection.exec_driver_sql(PARENT)
    assert sorted(other.execute("DELETE FROM t RETURNING id")) == [(2,), (3,)]


@contextmanager
def failing(engine, event):
    def fail(*_):
        raise ZeroDivisionError

    sa.event.listen(engine, event, fail)
    with pytest.raises(ZeroDivisionError):
        yield
    sa.event.remove(engine, event, fail)


def refused_commit(engine):
    with Session(engine) as session:
        with session.begin_nested():
            session.execute(sa.text(ORPHAN))
        with pytest.raises(sa.exc.IntegrityError):
            session.commit()


def failed_listener(engine):
    with failing(engine, "commit"), engine.connect() as connection:
        connection.exec_driver_sql(GOOD)
        connection.commit()


def failed_savepoint(engine):
    with failing(engine, "rollback_savepoint"), engine.connect() as connection:
        savepoint = connection.begin_nested()
        connection.exec_driver_sql(GOOD)
        savepoint.rollback()


def raw_begin(engine):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("BEGIN")
        connection.exec_driver_sql(GOOD)


def refused_raw_commit(engine):
    with closing(engine.raw_connection()) as raw:
        raw.cursor().execute(ORPHAN)
        with pytest.raises(dqlite_dbapi.IntegrityError):
            raw.commit()


@pytest.mark.parametrize("reset", RESETS)
@pytest.mark.parametrize(("scheme", "pool", "begin"), ENGINES)
def test_failed_transaction_leaves_no_rows_or_lock_on_a_pooled_connection(
    make_engine, other, pool, begin, reset
):
    options = {"poolclass": pool, "pool_reset_on_return": reset, "skip_autocommit_rollback": True}
    engine = make_engine(f"&foreign_keys=true&begin={begin}", **options)
    for fail in (refused_commit, failed_listener, failed_savepoint, raw_begin, refused_raw_commit):
        fail(engine)
        assert_nothing_is_left(engine, other)


def test_failed_commit_rolls_back_before_the_connection_is_closed(make_engine, other):
    engine = make_engine("&foreign_keys=true")
    with engine.connect() as connection:
        connection.exec_driver_sql(ORPHAN)
        with pytest.raises(sa.exc.IntegrityError):
            connection.commit()
        assert_nothing_is_left(engine, other)


@pytest.mark.parametrize("reset", ["rollback", None])
def test_a_failed_rollback_is_not_committed_by_the_engines_autocommit(make_engine, other, reset):
    engine = make_engine(
        "&foreign_keys=true", isolation_level="AUTOCOMMIT", pool_reset_on_return=reset
    )
    with failing(engine, "rollback"), engine.connect() as connection:
        connection.execution_options(isolation_level="SERIALIZABLE").exec_driver_sql(GOOD)
        connection.rollback()
    assert_nothing_is_left(engine, other)


@pytest.mark.parametrize("reset", ["commit", None])
def test_pool_reset_that_is_configured_to_commit_stores_the_rows(make_engine, other, reset):
    engine = make_engine("&foreign_keys=true", pool_reset_on_return=reset)
    if reset is None:
        sa.event.listen(engine, "reset", lambda driver, _entry, _state: driver.commit())
    with closing(engine.raw_connection()) as raw:
        raw.cursor().execute(GOOD)
    assert other.execute("SELECT id FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_garbage_collected_connection_is_rolled_back_with_a_warning(make_engine, other, caplog):
    engine = make_engine("&foreign_keys=true", pool_reset_on_return=None)
    engine.connect().exec_driver_sql(GOOD)
    gc.collect()
    assert "returned to the pool in a transaction" in caplog.text
    assert_nothing_is_left(engine, other)


@pytest.mark.parametrize("reset", RESETS)
@pytest.mark.parametrize("event", ["savepoint", "release_savepoint", "commit"])
def test_cancelled_task_leaves_no_transaction_on_its_pooled_connection(
    members, url_for, other, event, reset
):
    url = sa.make_url(url_for(members.addresses, "dqlite+aio"))
    url = url.update_query_dict({"foreign_keys": "true"})

    async def request(engine):
        task = asyncio.current_task()
        sa.event.listen(engine.sync_engine, event, lambda *_: task.cancel())
        async with engine.connect() as connection:
            await connection.exec_driver_sql(ORPHAN)
            await (await connection.begin_nested()).commit()
            await connection.commit()

    async def main():
        engine = create_async_engine(url, pool_reset_on_return=reset)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(request(engine))
        async with engine.begin() as connection:
            await connection.exec_driver_sql(PARENT)
        await engine.dispose()

    asyncio.run(main())
    assert other.execute("DELETE FROM t RETURNING id").fetchall() == [(2,)]


@pytest.mark.parametrize("scheme", ["dqlite", "dqlite+aio"])
@pytest.mark.parametrize("opened", [Session, sa.Engine.connect])
def test_a_commit_that_a_listener_refuses_is_never_stored(make_engine, other, opened):
    engine = make_engine("&foreign_keys=true", pool_reset_on_return="commit")
    for bind in (engine, engine.execution_options(dqlite_begin="immediate")):
        with opened(bind) as user:
            with failing(bind, "commit"):
                user.execute(sa.text(GOOD))
                user.commit()
            user.rollback()
            assert_nothing_is_left(engine, other)
            user.execute(sa.text(PARENT))
            user.commit()
        assert other.execute("DELETE FROM t RETURNING id").fetchall() == [(2,)]


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize("opener", [sa.Engine.connect, Session])
def test_ddl_that_is_lost_by_closing_gives_a_warning(make_engine, own_log, opener):
    def create(engine, end):
        with opener(engine) as connection:
            connection.execute(sa.text("-- at the start\nCREATE TABLE IF NOT EXISTS t (n)"))
            getattr(connection, end)()
        return sa.inspect(engine).has_table("t")

    db = make_engine()
    assert not create(db, "rollback")
    assert not create(db, "close")
    assert create(make_engine("&autocommit=-1"), "close")
    assert create(db, "close")  # which changes nothing now
    (message,) = own_log.messages
    assert "CREATE TABLE IF NOT EXISTS t" in message
    assert "autocommit=-1" in message


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_legacy_transaction_control_is_not_taken_for_autocommit(make_engine, other):
    engine = make_engine("&autocommit=-1")
    with engine.execution_options(dqlite_begin="immediate").begin() as connection:
        assert connection.connection.dbapi_connection.in_transaction
    run_transaction(engine, lambda connection: None)  # the pool then resets the isolation level
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE stored_at_once (n)")
        connection.exec_driver_sql(GOOD)
        connection.rollback()
    assert sa.inspect(engine).has_table("stored_at_once")
    assert_nothing_is_left(engine, other)


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize(("first", "count"), [("SELECT 1", 0), ("CREATE TABLE t (a)", 1)])
def test_ddl_for_temporary_tables_gives_no_warning(db, own_log, first, count):
    with db.connect() as connection:
        for sql in first, "CREATE TEMP TABLE s (a)", "CREATE INDEX i ON s (a)", "DROP TABLE s":
            connection.exec_driver_sql(sql)
    assert len(own_log.messages) == count


def test_pool_restores_foreign_keys_that_a_transaction_left_disabled(make_engine):
    engine = make_engine("&foreign_keys=true")
    with engine.begin() as connection:
        for sql in "CREATE TABLE n (a)", "PRAGMA foreign_keys = OFF", "INSERT INTO n VALUES (1)":
            connection.exec_driver_sql(sql)
        connection.exec_driver_sql("PRAGMA foreign_keys = ON")
    with engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
