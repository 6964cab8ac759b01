"""A savepoint before the first write takes neither the write lock nor a snapshot."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

import dqlite_dbapi.aio
from tests.support.migrations import run_revisions

ROWS = sa.select(sa.table("t", sa.column("x"))).order_by("x")


def insert(number, verb="INSERT"):
    return sa.text(f"{verb} INTO t VALUES ({number})")


@pytest.fixture
def other(make_engine):
    """A connection in autocommit that does not wait for the write lock, and a table `t`."""
    with make_engine("&busy_timeout=0", isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql("CREATE TABLE t (x UNIQUE)")
        yield connection


@pytest.fixture(params=["", "&begin=concurrent", "&autocommit=-1"])
def connection(request, make_engine, other):
    with make_engine(request.param).connect() as connection:
        yield connection


def test_reads_see_each_commit_and_a_write_follows(connection, other):
    with connection.begin_nested(), connection.begin_nested():
        assert connection.scalars(ROWS).all() == []
        other.execute(insert(1))
        assert connection.scalars(ROWS).all() == [1]
        other.execute(insert(2))
        connection.execute(insert(3))
    connection.rollback()
    assert other.scalars(ROWS).all() == [1, 2]


@pytest.mark.parametrize("failing", [insert(1), insert(1, "INSERT OR ROLLBACK"), insert("1, 2")])
def test_return_after_an_error_frees_the_lock(connection, other, failing):
    other.execute(insert(1))
    with connection.begin_nested() as outer:
        with pytest.raises(sa.exc.DBAPIError), connection.begin_nested():
            connection.execute(failing)
        other.execute(insert(2))
        connection.execute(insert(3))
        with connection.begin_nested():
            connection.execute(insert(4))
        outer.rollback()
    connection.execute(insert(5))
    connection.commit()
    assert other.scalars(ROWS).all() == [1, 2, 5]


def test_lock_of_for_update_outlasts_a_release_but_not_a_return(connection, other):
    with connection.begin_nested() as outer:
        with connection.begin_nested():
            connection.execute(ROWS.with_for_update()).all()
        with pytest.raises(sa.exc.OperationalError, match="locked"):
            other.execute(insert(1))
        outer.rollback()
    other.execute(insert(1))


def test_result_that_is_being_read_outlasts_a_return(connection):
    many = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000) SELECT i FROM n"
    with connection.begin_nested() as savepoint:
        connection.execute(insert(1))
        result = connection.exec_driver_sql(many)
        savepoint.rollback()
    assert len(result.all()) == 300_000


def test_return_fails_after_a_commit_of_the_driver(connection):
    savepoint = connection.begin_nested()
    connection.execute(insert(1))
    connection.connection.commit()
    with pytest.raises(sa.exc.OperationalError, match="no such savepoint"):
        savepoint.rollback()


def test_session_in_a_test_leaves_nothing(connection, other):
    connection.begin()
    with Session(connection, join_transaction_mode="create_savepoint") as session:
        for number, end in enumerate([session.rollback, session.commit] * 2):
            session.execute(insert(number))
            end()
        assert session.scalars(ROWS).all() == [1, 3]
    connection.rollback()
    assert other.scalars(ROWS).all() == []


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize("end", ["rollback", "commit"])
def test_migration_in_it_can_be_undone(make_engine, other, has_written, end):
    with make_engine().connect() as connection:
        savepoint = connection.begin_nested()
        if has_written:
            connection.execute(insert(1))
        run_revisions(connection, [lambda op: op.execute(insert(2))])
        assert other.scalars(ROWS).all() == []
        getattr(savepoint, end)()
        connection.execute(insert(3))
        connection.commit()
    kept = [1] * has_written + [2] if end == "commit" else []
    assert other.scalars(ROWS).all() == [*kept, 3]


def test_reconnect_before_the_first_write_loses_nothing(connection, other):
    with connection.begin_nested() as savepoint:
        connection.connection.control.session.drop()
        connection.execute(insert(1))
        savepoint.rollback()
    connection.execute(insert(2))
    connection.commit()
    assert other.scalars(ROWS).all() == [2]


def test_lost_writes_are_reported(connection, other):
    with connection.begin_nested():
        connection.execute(insert(1))
        connection.connection.control.session.drop()
    with pytest.raises(sa.exc.DBAPIError):
        connection.commit()
    with suppress(sa.exc.SQLAlchemyError):
        connection.rollback()
    assert other.scalars(ROWS).all() == []


@pytest.mark.parametrize(
    "sql", ["PRAGMA user_version = 7", "CREATE TABLE u (a)", "CREATE TABLE IF NOT EXISTS t (x)"]
)
def test_return_undoes_a_statement_that_would_commit_by_itself(connection, other, sql):
    with connection.begin_nested() as savepoint:
        connection.exec_driver_sql(sql)
        savepoint.rollback()
    connection.commit()
    assert other.exec_driver_sql("PRAGMA user_version").scalar() == 0
    assert sa.inspect(other).get_table_names() == ["t"]


def by_batch(driver):
    driver.execute_batch([("INSERT INTO t VALUES (?)", [1]), ("INSERT INTO t VALUES (?)", [2])])


def by_block(driver):
    with driver.transaction():
        driver.execute("INSERT INTO t VALUES (1), (2)")


@pytest.mark.parametrize("write", [by_batch, by_block])
@pytest.mark.parametrize("begin", ["begin", "begin_nested"])
@pytest.mark.parametrize(("end", "kept"), [("rollback", []), ("commit", [1, 2])])
def test_writes_of_the_driver_belong_to_the_transaction(connection, other, write, begin, end, kept):
    transaction = getattr(connection, begin)()
    write(connection.connection)
    assert other.scalars(ROWS).all() == []
    getattr(transaction, end)()
    connection.commit()
    assert other.scalars(ROWS).all() == kept


@pytest.mark.parametrize("write", [by_batch, by_block])
def test_writes_of_the_driver_commit_without_a_transaction(connection, other, write):
    connection.begin().rollback()
    write(connection.connection)
    assert other.scalars(ROWS).all() == [1, 2]
    other.execute(sa.text("DELETE FROM t"))  # which begins one that commits each statement
    write(other.connection)
    assert connection.scalars(ROWS).all() == [1, 2]


def test_failed_batch_that_was_the_first_write_frees_the_lock(connection, other):
    connection.begin()
    with pytest.raises(dqlite_dbapi.IntegrityError):
        connection.connection.execute_batch([(str(insert(1)), ())] * 2)
    other.execute(insert(2))
    connection.execute(insert(3))
    connection.rollback()
    assert other.scalars(ROWS).all() == [2]


def test_run_transaction_of_the_driver_is_refused_in_a_transaction(connection):
    driver = connection.connection.driver_connection

    def run():
        if connection.dialect.is_async:
            await_only(dqlite_dbapi.aio.run_transaction(driver, asyncio.sleep))
        else:
            dqlite_dbapi.run_transaction(driver, print)

    connection.begin()
    with pytest.raises(dqlite_dbapi.ProgrammingError, match=r"sqlalchemy_dqlite\.run_transaction"):
        run()


@pytest.mark.filterwarnings("ignore:nested transaction already deassociated")
def test_release_ends_the_later_savepoints_too(connection):
    first, second = connection.begin_nested(), connection.begin_nested()
    first.commit()
    connection.execute(insert(1))
    with pytest.raises(sa.exc.OperationalError, match="no such savepoint"):
        second.rollback()
