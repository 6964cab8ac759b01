"""Concurrent transactions through SQLAlchemy: sessions, conflicts, and what keeps the lock."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

import dqlite_dbapi
from dqlite_dbapi import BusySnapshot
from dqlite_node.pytest_plugin import url_of
from sqlalchemy_dqlite import run_transaction
from tests.support.locks import write_lock_error
from tests.support.migrations import run_revisions

pytestmark = pytest.mark.oldest

CONCURRENT = "?begin=concurrent"
ADD = "UPDATE items SET n = n + 1 WHERE id = 1"


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    n: Mapped[int] = mapped_column(default=7)


READ = sa.select(Item.n).where(Item.id == 1)


@pytest.fixture
def make_engine(single, url_for, scheme, create):
    return lambda query="", **options: create(url_for(single.addresses, scheme) + query, **options)


def writer(addresses, database):
    connection = dqlite_dbapi.connect(
        addresses, database, autocommit=True, busy_timeout=60, timeout=120
    )
    connection.execute("CREATE TABLE items (id INTEGER PRIMARY KEY, n)")
    connection.execute("INSERT INTO items VALUES (1, 0)")
    return closing(connection)


@pytest.fixture
def other(single, database):
    """An ordinary writer. If it had to wait for the end of a transaction, its test would fail."""
    with writer(single.addresses, database) as connection:
        yield connection


def numbers(other):
    return [n for (n,) in other.execute("SELECT n FROM items ORDER BY id")]


def flush_one(session):
    item = Item()
    session.add(item)
    session.flush()
    return item.id


@pytest.mark.parametrize(
    ("query", "options"),
    [
        (CONCURRENT, {}),
        (CONCURRENT, {"dqlite_exactly_once": True}),
        ("", {"dqlite_begin": "concurrent"}),
    ],
)
def test_session_that_is_idle_after_a_flush_does_not_block_other_writers(
    make_engine, other, query, options
):
    engine = make_engine(query, execution_options=options)
    with Session(engine) as waiting:
        key = flush_one(waiting)
        other.execute(ADD)
        with Session(engine) as quick, quick.begin():
            later_key = flush_one(quick)
        assert numbers(other) == [1, 7]
        waiting.commit()
    assert [key for (key,) in other.execute("SELECT id FROM items")] == [1, key, later_key]


def test_a_session_goes_on_after_a_conflict(make_engine, other):
    with Session(make_engine(CONCURRENT)) as session:
        for end in (session.commit, lambda: flush_one(session)):
            flush_one(session)
            session.scalar(READ)
            other.execute(ADD)
            with pytest.raises(OperationalError, match=r"SELECT items\.n") as caught:
                end()
            assert isinstance(caught.value.orig, BusySnapshot)
            assert not caught.value.connection_invalidated
            session.rollback()
        flush_one(session)
        session.commit()
    assert numbers(other) == [2, 7]


def test_a_connection_has_no_transaction_after_a_failed_commit(make_engine, other):
    with make_engine(CONCURRENT).connect() as connection:
        connection.execute(sa.insert(Item))
        connection.scalar(READ)
        other.execute(ADD)
        with pytest.raises(OperationalError):
            connection.commit()
        connection.rollback()
        assert connection.scalars(sa.select(Item.n)).all() == [1]


def test_a_savepoint_does_not_hide_a_conflict(make_engine, other):
    with Session(make_engine(CONCURRENT)) as session:
        flush_one(session)
        session.scalar(READ)
        savepoint = session.begin_nested()
        session.connection()
        other.execute(ADD)
        with pytest.raises(OperationalError, match=r"SELECT items\.n"), savepoint:
            flush_one(session)
        with pytest.raises(OperationalError):
            session.commit()
    assert numbers(other) == [1]


def test_for_update_keeps_the_lock_after_a_write(make_engine, other):
    with Session(make_engine(CONCURRENT)) as session:
        flush_one(session)
        other.execute(ADD)
        assert session.scalar(READ.with_for_update()) == 1
        write_lock_error(other)


@pytest.mark.parametrize("has_written", [False, True])
def test_migration_holds_the_write_lock_even_in_concurrent_mode(make_engine, other, has_written):
    def upgrade(op):
        op.execute(ADD)
        write_lock_error(other)

    with make_engine(CONCURRENT).connect() as connection:
        run_revisions(connection, [lambda op: None])  # the DDL of Alembic's table takes the lock
        connection.commit()
        if has_written:
            connection.execute(sa.insert(Item))
        run_revisions(connection, [lambda op: None, upgrade])
        connection.commit()
    assert numbers(other) == [1, 7][: 1 + has_written]


@pytest.mark.parametrize(
    ("query", "options", "arguments"),
    [
        (CONCURRENT, {}, {}),
        ("", {"dqlite_begin": "concurrent"}, {}),
        ("", {}, {"begin": "concurrent"}),
    ],
)
@pytest.mark.parametrize("scheme", ["dqlite"])
def test_run_transaction_takes_the_write_lock_after_repeated_conflicts(
    make_engine, other, query, options, arguments
):
    seen = []

    def work(session):
        item = session.get_one(Item, 1)
        seen.append(item.n)
        item.n += 10
        session.flush()
        other.execute(ADD) if len(seen) < 3 else write_lock_error(other)

    run_transaction(sessionmaker(make_engine(query, execution_options=options)), work, **arguments)
    assert (seen, numbers(other)) == ([0, 1, 2], [12])


def test_async_run_transaction_retries_after_a_conflict(single, url_for, other):
    seen = []

    async def work(session):
        seen.append(await session.scalar(READ))
        session.add(Item(n=seen[-1]))
        if len(seen) == 1:
            other.execute(ADD)

    async def main():
        engine = create_async_engine(url_for(single.addresses, "dqlite+aio") + CONCURRENT)
        try:
            await run_transaction(async_sessionmaker(engine), work)
        finally:
            await engine.dispose()

    asyncio.run(main())
    assert (seen, numbers(other)) == ([0, 1], [1, 1])


@pytest.mark.parametrize("disturbed", [0, 1])
@pytest.mark.parametrize("scheme", ["dqlite"])
def test_a_conflict_in_one_database_commits_in_neither(single, database, create, other, disturbed):
    names, attempts = (database, f"{database}_2"), []
    engines = [create(url_of(single.addresses, name, "dqlite") + CONCURRENT) for name in names]

    def work(session):
        attempts.append(session)
        for engine in engines:
            session.scalar(READ, bind_arguments={"bind": engine})
            session.execute(sa.insert(Item.__table__), bind_arguments={"bind": engine})
        if len(attempts) == 1:
            writers[disturbed].execute(ADD)

    with writer(single.addresses, names[1]) as second:
        writers = other, second
        run_transaction(sessionmaker(engines[0]), work)
        assert [numbers(each)[1:] for each in writers] == [[7], [7]]
    assert len(attempts) == 2


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("retries", [0, None])
def test_begin_is_marked_as_retryable_only_if_retries_are_enabled(
    make_engine, other, exactly_once, retries
):
    engine, sent = make_engine(CONCURRENT), []
    with engine.connect() as connection:
        connection.connection.driver_connection.set_trace_callback(sent.append)
    options = {"exactly_once": exactly_once, "retries": retries}
    run_transaction(sessionmaker(engine), lambda session: session.add(Item()), **options)
    with engine.begin() as connection:
        connection.exec_driver_sql(ADD)
    marks = ["/*retried*/" in sql for sql in sent if "/*concurrent*/" in sql]
    assert marks[-2:] == [retries is None, False]


@pytest.mark.parametrize(
    ("query", "options"),
    [
        (f"{CONCURRENT}&ordered_keys=false", {}),
        (f"{CONCURRENT}&ordered_keys=false", {"dqlite_exactly_once": True}),
        ("?ordered_keys=false", {"dqlite_begin": "concurrent"}),
    ],
)
def test_without_ordered_keys_a_later_request_may_finish_first(make_engine, other, query, options):
    sessions = sessionmaker(make_engine(query, execution_options=options))
    with sessions.begin() as waiting:
        flush_one(waiting)
        with sessions.begin() as quick:
            flush_one(quick)
            quick.execute(sa.text(ADD))
        waiting.execute(sa.text(ADD))
    assert numbers(other) == [2, 7, 7]


def test_ordered_keys_is_refused_as_an_execution_option(make_engine):
    with (
        make_engine(CONCURRENT).connect() as connection,
        pytest.raises(sa.exc.ArgumentError, match="give ordered_keys in the URL"),
    ):
        connection.execution_options(dqlite_ordered_keys=True)
