"""Each isolation level means what it says; READ COMMITTED is the default."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
import sqlalchemy as sa

from dqlite_dbapi import BusySnapshot
from sqlalchemy_dqlite import run_transaction

LEVEL = "READ COMMITTED"
INSERT = sa.text("INSERT INTO t VALUES (1)")
ROWS = sa.select(sa.table("t", sa.column("x")))
COUNT = sa.text("SELECT count(*) FROM t")


@pytest.fixture
def other(make_engine):
    """A connection in autocommit that does not wait for the write lock, and a table `t`."""
    with make_engine("&busy_timeout=0", isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql("CREATE TABLE t (x)")
        yield connection


@pytest.fixture(params=["SERIALIZABLE", "REPEATABLE READ"])
def serializable(request, make_engine):
    return make_engine(isolation_level=request.param)


@pytest.mark.parametrize("level", [LEVEL, None])
def test_each_read_sees_the_latest_commit_and_takes_no_lock(make_engine, other, level):
    with make_engine(isolation_level=level).begin() as connection:
        assert connection.scalar(COUNT) == 0
        other.execute(INSERT)
        assert connection.scalar(COUNT) == 1


@pytest.mark.parametrize(
    ("suffix", "options"),
    [
        ("", {}),
        ("&begin=concurrent", {}),
        ("", {"dqlite_read_only": True}),
        ("", {"isolation_level": "READ UNCOMMITTED"}),
    ],
)
def test_savepoint_takes_no_lock(make_engine, other, suffix, options):
    engine = make_engine(suffix, isolation_level=LEVEL).execution_options(**options)
    with engine.begin() as connection, connection.begin_nested():
        assert connection.scalar(COUNT) == 0
        assert other.execute(INSERT).rowcount == 1


def test_a_conflict_needs_a_change_of_what_was_read(serializable, other):
    other.exec_driver_sql("CREATE TABLE unread (x)")
    with serializable.connect() as connection:
        assert connection.scalar(COUNT) == 0
        other.exec_driver_sql("INSERT INTO unread VALUES (1)")
        connection.execute(INSERT)
        connection.commit()

        assert connection.scalar(COUNT) == 1
        other.execute(INSERT)
        assert connection.scalar(COUNT) == 1
        with pytest.raises(sa.exc.OperationalError) as caught:
            connection.execute(INSERT)
        assert isinstance(caught.value.orig, BusySnapshot)


@pytest.mark.parametrize(
    "write",
    [
        sa.text("INSERT INTO t SELECT count(*) FROM t"),
        sa.text("CREATE TABLE new (x)"),
        sa.text("CREATE TABLE IF NOT EXISTS t (x)"),
        ROWS.with_for_update(),
    ],
)
def test_statement_that_keeps_the_lock_has_no_conflict_with_other_tables(
    serializable, other, write
):
    other.exec_driver_sql("CREATE TABLE unread (x)")
    with serializable.begin() as connection:
        assert connection.scalar(COUNT) == 0
        other.exec_driver_sql("INSERT INTO unread VALUES (1)")
        connection.execute(write)
        connection.execute(INSERT)


def test_reads_stay_protected_after_a_savepoint_and_an_error(serializable, other):
    with serializable.connect() as connection:
        with connection.begin_nested():
            assert connection.scalar(COUNT) == 0
        with pytest.raises(sa.exc.OperationalError, match="no such table"):
            connection.exec_driver_sql("SELECT * FROM missing")
        other.execute(INSERT)
        assert connection.scalar(COUNT) == 0


@pytest.mark.parametrize("members", ["cluster"], indirect=True)
def test_no_replica_answers_a_serializable_read(make_engine, other):
    with make_engine("&consistency=stale", isolation_level="SERIALIZABLE").connect() as connection:
        assert connection.connection.cursor().execute(COUNT.text).fetchall() == [(0,)]
        assert connection.connection.driver_connection.in_transaction


@pytest.mark.parametrize("place", ["url", "legacy", "engine", "statement", "sql"])
def test_chosen_begin_wins(make_engine, other, place):
    suffix = {"url": "&begin=immediate", "legacy": "&begin=immediate&autocommit=-1"}.get(place, "")
    engine = make_engine(suffix, isolation_level="SERIALIZABLE")
    option = {"dqlite_begin": "immediate"}
    with engine.execution_options(**option if place == "engine" else {}).connect() as connection:
        if place == "sql":
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        connection.execute(COUNT, execution_options=option if place == "statement" else {}).all()
        with pytest.raises(sa.exc.OperationalError, match="locked"):
            other.execute(INSERT)


def test_serializable_begins_nothing_for_a_ping_a_pragma_or_vacuum(make_engine, other):
    with make_engine(isolation_level="SERIALIZABLE", pool_pre_ping=True).connect() as connection:
        connection.exec_driver_sql("PRAGMA foreign_keys = OFF")
        connection.exec_driver_sql("VACUUM")
        assert not connection.connection.driver_connection.in_transaction


def test_write_of_a_listener_outlasts_the_begin_of_an_option(make_engine, other):
    engine = make_engine(execution_options={"dqlite_begin": "immediate"})
    sa.event.listen(engine, "begin", lambda connection: connection.execute(INSERT))
    with engine.begin():
        pass
    assert other.scalar(COUNT) == 1


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_levels_of_the_sqlite_schemes_are_those_of_a_file(make_engine, other):
    with make_engine().connect() as connection:
        assert connection.get_isolation_level() == "SERIALIZABLE"
        with pytest.raises(sa.exc.ArgumentError):
            connection.execution_options(isolation_level="REPEATABLE READ")
        connection.execution_options(isolation_level="SERIALIZABLE")
        with connection.begin_nested():
            assert connection.scalar(COUNT) == 0
            other.execute(INSERT)
        assert connection.scalar(COUNT) == 1


def test_for_update_in_a_first_savepoint_keeps_the_snapshot(make_engine, other):
    with make_engine("&begin=deferred", isolation_level="SERIALIZABLE").connect() as connection:
        connection.begin_nested()
        assert connection.scalar(COUNT) == 0
        other.execute(INSERT)
        with pytest.raises(sa.exc.OperationalError) as caught:
            connection.execute(ROWS.with_for_update())
        assert isinstance(caught.value.orig, BusySnapshot)


def test_worker_that_finds_no_job_keeps_no_lock(serializable, other):
    with serializable.connect() as connection:
        assert connection.execute(ROWS.with_for_update(skip_locked=True)).all() == []
        assert other.execute(INSERT).rowcount == 1


@pytest.mark.parametrize("is_nested", [False, True])
def test_transaction_cannot_go_on_after_sqlite_has_rolled_it_back(serializable, other, is_nested):
    other.exec_driver_sql("CREATE TABLE strict_one (x NOT NULL)")
    with serializable.connect() as connection:
        assert connection.scalar(COUNT) == 0
        block = connection.begin_nested() if is_nested else nullcontext()
        with pytest.raises(sa.exc.DBAPIError), block:
            connection.exec_driver_sql("INSERT OR ROLLBACK INTO strict_one VALUES (NULL)")
        with pytest.raises(sa.exc.SQLAlchemyError, match=r"rolled back"):
            connection.execute(INSERT)
        connection.rollback()
        connection.execute(INSERT)


def test_option_takes_the_lock_after_the_write_of_a_listener(make_engine, other):
    engine = make_engine("&begin=concurrent", execution_options={"dqlite_begin": "immediate"})
    sa.event.listen(engine, "begin", lambda connection: connection.execute(INSERT))
    with engine.begin(), pytest.raises(sa.exc.OperationalError, match="locked"):
        other.execute(INSERT)
    with pytest.raises(sa.exc.InvalidRequestError, match="commit in the listener"):
        run_transaction(engine, lambda connection: None)
    assert other.scalar(COUNT) == 1


def test_first_savepoint_does_not_commit_in_legacy_mode(make_engine, other):
    with make_engine("&autocommit=-1", isolation_level="SERIALIZABLE").connect() as connection:
        with connection.begin_nested():
            connection.execute(INSERT)
        connection.rollback()
    assert other.scalar(COUNT) == 0


def test_second_engine_of_a_creator_keeps_its_level(make_engine, other):
    with make_engine(poolclass=sa.StaticPool).connect() as connection:
        shared = connection.connection.dbapi_connection
    second = make_engine(poolclass=sa.StaticPool, isolation_level="AUTOCOMMIT")
    sa.event.listen(second, "do_connect", lambda *_: shared)
    for _ in range(2):
        with second.connect() as connection:
            connection.execute(INSERT)
    assert other.scalar(COUNT) == 2


@pytest.mark.parametrize(
    ("statement", "keeps_lock"), [(COUNT, False), (INSERT, True), (ROWS.with_for_update(), True)]
)
def test_lock_of_a_first_savepoint_lasts_only_if_it_is_needed(db, other, statement, keeps_lock):
    with db.connect() as connection:
        with connection.begin_nested(), connection.begin_nested():
            connection.execute(statement).close()
        with pytest.raises(sa.exc.OperationalError) if keeps_lock else nullcontext():
            other.execute(INSERT)
        connection.execute(INSERT)
        connection.rollback()
    assert other.scalar(COUNT) == (0 if keeps_lock else 1)
