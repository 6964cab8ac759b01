"""`run_transaction` on engines and sessionmakers, blocking and asyncio by one body."""

from __future__ import annotations

import asyncio
import random
import threading
from contextlib import closing
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import ArgumentError, DBAPIError, IntegrityError, OperationalError
from sqlalchemy.ext.asyncio import (
    AsyncConnection,
    AsyncEngine,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker
from sqlalchemy.util.concurrency import await_only

import dqlite_dbapi
from sqlalchemy_dqlite import run_transaction
from tests.support.swallow import SwallowingProxy

pytestmark = pytest.mark.oldest


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


@pytest.fixture
def create(scheme):
    """Make engines that are still asyncio's where the dialect is."""
    engines = []

    def make(url, **options):
        maker = create_async_engine if "aio" in scheme else sa.create_engine
        engines.append(maker(url, **options))
        return engines[-1]

    yield make
    for each in engines:
        getattr(each, "sync_engine", each).dispose()


@pytest.fixture
def bind(request, create, url_for, scheme, proxy):
    """An engine whose connections go through the proxy, with the table made."""
    more = getattr(request, "param", "")
    engine = create(f"{url_for([proxy.address], scheme)}?busy_timeout=0.05{more}")
    Base.metadata.create_all(getattr(engine, "sync_engine", engine))
    return engine


@pytest.fixture(params=["engine", "sessions"])
def target(request, bind):
    return bind if request.param == "engine" else sessions_of(bind)


def sessions_of(bind, **options):
    is_async = isinstance(bind, AsyncEngine | AsyncConnection)
    return (async_sessionmaker if is_async else sessionmaker)(bind, **options)


def run_on(target, function, **bounds):
    """`run_transaction` of a blocking function on either kind of target."""
    if not isinstance(target, AsyncEngine | async_sessionmaker):
        return run_transaction(target, function, **bounds)

    async def awaited(given):
        return await given.run_sync(function)

    return await_only(run_transaction(target, awaited, **bounds))


@pytest.fixture
def run(target):
    return partial(run_on, target)


def add(name):
    """Work for either target: a row, and the number of rows then."""

    def work(given):
        if hasattr(given, "add"):
            given.add(Item(name=name))
            given.flush()
        else:
            given.execute(sa.insert(Item), {"name": name})
        return given.scalar(sa.select(sa.func.count(Item.id)))

    return work


@pytest.fixture
def stored(bind):
    """Names that were committed."""

    def names():
        with getattr(bind, "sync_engine", bind).connect() as connection:
            return connection.scalars(sa.select(Item.name).order_by(Item.id)).all()

    return names


def test_run_transaction_commits_and_returns_the_functions_result(run, stored):
    assert run(add("a")) == 1
    assert run(add("b")) == 2
    assert stored() == ["a", "b"]


@pytest.mark.parametrize("mishap", ["request", "answer"])
@pytest.mark.parametrize("is_ours", [True, False])
def test_transaction_is_applied_once_when_its_commit_or_the_response_is_lost(
    run, stored, proxy, monkeypatch, mishap, is_ours
):
    monkeypatch.setattr("dqlite_dbapi.protocol.session.Session.is_ours", is_ours)
    calls, told = [], []
    work = add("once")

    def counted(given):
        calls.append(1)
        return work(given)

    proxy.mishaps.append(mishap)
    assert run(counted, on_retry=lambda error, failures: told.append(failures)) == 1
    assert stored() == ["once"]
    assert len(calls) == (2 if mishap == "request" else 1)
    assert len(told) == len(calls) - 1


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("goes_on", [True, False])
def test_transaction_terminated_by_an_operator_is_not_retried(
    run, stored, single, exactly_once, goes_on
):
    def work(given):
        add("a")(given)
        sessions.append(given.scalar(sa.select(sa.func.dqlite_session())))
        with dqlite_dbapi.Client(single.addresses) as operator:
            assert operator.terminate(sessions[-1])
        if goes_on:
            add("b")(given)

    sessions = []
    with pytest.raises(OperationalError, match="an operator"):
        run(work, exactly_once=exactly_once)
    assert (len(sessions), stored()) == (1, [])
    assert run(add("c")) == 1


def test_lost_commit_response_is_resolved_even_without_exactly_once(run, proxy, stored):
    proxy.mishaps.append("answer")
    run(add("x"), exactly_once=False)
    assert (stored(), proxy.mishaps) == (["x"], [])


@pytest.mark.slow
@pytest.mark.parametrize("bind", ["&timeout=1.5"], indirect=True)
def test_unresolved_commit_raises_with_a_token_for_was_applied(run, proxy, stored, database):
    def cut():
        proxy.is_cut = True
        proxy.cut()

    proxy.mishaps.append(cut)
    with pytest.raises(OperationalError) as caught:
        run(add("x"), deadline=0.3)
    unknown = caught.value.orig
    assert unknown.is_ambiguous
    proxy.is_cut = False
    applied = stored() == ["x"]
    with dqlite_dbapi.connect(proxy.address, database) as connection:
        assert dqlite_dbapi.was_applied(connection, unknown.token) is applied
    connection.close()


def test_tokens_are_kept_for_as_long_as_asked(run, proxy, database):
    run(add("x"), keep_tokens=10 * 86400)
    run(add("y"))  # the connection is back at the default, an hour
    with closing(dqlite_dbapi.connect(proxy.address, database)) as connection:
        days = "SELECT (expires - unixepoch() + 43200) / 86400 FROM dqlite_transactions ORDER BY 1"
        assert connection.execute(days).fetchall() == [(0,), (10,)]
    with pytest.raises(ArgumentError, match="twice the deadline"):
        run(add("z"), keep_tokens=100)


def test_exception_in_the_function_rolls_back(run, stored):
    def work(given):
        add("x")(given)
        raise KeyError("mine")

    with pytest.raises(KeyError):
        run(work)
    assert stored() == []


def test_an_autocommit_engine_gets_a_transaction(bind, stored):
    engine = bind.execution_options(isolation_level="AUTOCOMMIT")

    def work(given):
        add("x")(given)
        raise KeyError("mine")

    for target in (engine, sessions_of(engine)):
        with pytest.raises(KeyError):
            run_on(target, work)
    assert stored() == []


def test_outer_transaction_controls_the_commit_or_rollback(bind, stored):
    """SQLAlchemy's recipe for test suites binds sessions to a connection that is rolled back."""
    finish = await_only if isinstance(bind, AsyncEngine) else (lambda done: done)
    connection = finish(bind.connect())
    for end, expected in ((connection.rollback, []), (connection.commit, ["a"])):
        finish(connection.begin())
        sessions = sessions_of(connection, join_transaction_mode="create_savepoint")
        assert run_on(sessions, add("a")) == 1
        finish(end())
        assert stored() == expected
    finish(connection.close())


def test_autocommit_connection_stays_in_autocommit_afterwards(bind, stored):
    finish = await_only if isinstance(bind, AsyncEngine) else (lambda done: done)
    engine = bind.execution_options(isolation_level="AUTOCOMMIT")
    connection = finish(engine.connect())
    run_on(sessions_of(connection), add("a"))
    finish(connection.execute(sa.insert(Item), {"name": "b"}))
    finish(connection.close())
    assert stored() == ["a", "b"]


def test_integrity_error_is_not_retried(run, stored):
    run(add("x"))
    calls = []

    def work(given):
        calls.append(1)
        add("x")(given)

    with pytest.raises(IntegrityError):
        run(work)
    assert (len(calls), stored()) == (1, ["x"])


@pytest.mark.slow
def test_retrying_stops_at_the_retry_limit_or_the_deadline(run, url_for, single):
    locker = sa.create_engine(url_for(single.addresses))
    told = []
    with locker.connect().execution_options(dqlite_begin="immediate") as connection:
        connection.execute(sa.text("SELECT 1"))
        for bounds in ({"retries": 2}, {"deadline": 1.5}):
            with pytest.raises(OperationalError) as caught:
                run(add("x"), on_retry=lambda error, failures: told.append(failures), **bounds)
            assert caught.value.orig.is_retryable
    assert told[:3] == [1, 2, 1]
    locker.dispose()


def test_retry_backoff_leaves_the_global_random_state_unchanged(run, proxy):
    before = random.getstate()
    proxy.mishaps.append("request")
    run(add("x"))
    assert random.getstate() == before


@pytest.mark.parametrize("bounds", [{"retries": -1}, {"deadline": 0}, {"begin": "later"}])
def test_invalid_retries_deadline_or_begin_is_refused(run, bounds):
    with pytest.raises(ArgumentError):
        run(add("x"), **bounds)


def test_concurrent_read_modify_write_loses_no_update(single, url_for):
    engine = sa.create_engine(url_for(single.addresses))
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Item), {"id": 1, "name": "0"})

    def count_up(session):
        item = session.get(Item, 1)
        item.name = str(int(item.name) + 1)

    maker = scoped_session(sessionmaker(engine))
    threads = [
        threading.Thread(target=lambda: [run_transaction(maker, count_up) for _ in range(5)])
        for _ in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with engine.connect() as connection:
        assert connection.scalar(sa.select(Item.name)) == "20"
    engine.dispose()


def test_other_back_ends_get_a_plain_transaction():
    engine = sa.create_engine("sqlite://", poolclass=sa.pool.StaticPool)
    Base.metadata.create_all(engine)
    assert run_transaction(engine, add("a")) == 1
    assert run_transaction(sessionmaker(engine), add("b")) == 2
    with pytest.raises(DBAPIError):
        run_transaction(engine, lambda connection: connection.execute(sa.text("nonsense")))
    engine.dispose()


def test_run_transaction_refuses_an_unsupported_target():
    with pytest.raises(ArgumentError):
        run_transaction(object(), print)


def test_task_cancelled_during_commit_exposes_its_transaction_token(single, database, url_for):
    async def main():
        with SwallowingProxy(single.addresses[0]) as proxy:
            engine = create_async_engine(url_for([proxy.address], "dqlite+aio"))
            async with engine.begin() as connection:
                await connection.run_sync(Base.metadata.create_all)

            async def work(connection):
                await connection.execute(sa.insert(Item), {"name": "x"})

            reached = asyncio.Event()
            loop = asyncio.get_running_loop()
            proxy.mishaps.append(lambda: loop.call_soon_threadsafe(reached.set))
            task = asyncio.ensure_future(run_transaction(engine, work))
            await reached.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError) as caught:
                await task
            await engine.dispose()
            return caught.value

    token = asyncio.run(main()).__cause__.token
    with dqlite_dbapi.connect(single.addresses, database) as connection:
        assert dqlite_dbapi.was_applied(connection, token)
    connection.close()
