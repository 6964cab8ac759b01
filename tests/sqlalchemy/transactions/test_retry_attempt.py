"""`run_transaction` with sessions of several binds, and with functions that commit."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import (
    IntegrityError,
    InvalidRequestError,
    OperationalError,
    PendingRollbackError,
)
from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker, create_async_engine
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.util.concurrency import await_only

from dqlite_dbapi import Busy
from dqlite_node.pytest_plugin import url_of
from sqlalchemy_dqlite import run_transaction

pytestmark = pytest.mark.oldest

#: SQLAlchemy warns when a session rolls back a connection that has committed.
ENDED_ALREADY = pytest.mark.filterwarnings("ignore:transaction already deassociated")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


class Entry(Base):
    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def open_engine(create, scheme, proxy, database):
    """Make an engine with both tables, by a suffix of the database's name and one of the URL."""

    def make(name="", query="", **options):
        url = url_of([proxy.address], database + name, scheme)
        engine = create(f"{url}?busy_timeout=0.05{query}", **options)
        Base.metadata.create_all(engine)
        return engine

    return make


@pytest.fixture
def shop(open_engine):
    return open_engine()


@pytest.fixture
def audit(open_engine):
    return open_engine("_audit")


@pytest.fixture
def foreign(scheme, tmp_path):
    """An engine of another dialect."""
    if "aio" in scheme:
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/other").sync_engine
    else:
        engine = sa.create_engine(f"sqlite:///{tmp_path}/other")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def calls():
    """An item for each run of the function."""
    return []


@pytest.fixture
def run(scheme, calls):
    """Run a blocking function on an engine, or in sessions of the class that `make` makes."""

    def counted(function, given):
        calls.append(1)
        return function(given)

    def run(make, function, **options):
        options.setdefault("deadline", 20)
        work = partial(counted, function)
        if "aio" not in scheme:
            is_engine = isinstance(make, sa.Engine)
            return run_transaction(
                make if is_engine else sessionmaker(class_=make), work, **options
            )
        if isinstance(make, sa.Engine):
            target = AsyncEngine(make)
        else:
            target = async_sessionmaker(sync_session_class=make)
        return await_only(run_transaction(target, lambda given: given.run_sync(work), **options))

    return run


def session_class(base=Session, **arguments):
    class Made(base):
        def __init__(self, **given):
            super().__init__(**{**given, **arguments})

    return Made


def routing(writes, reads):
    """SQLAlchemy's recipe for sessions that read from a replica."""

    class Routing(Session):
        def get_bind(self, mapper=None, clause=None, **_):
            return writes if self._flushing else reads

    return Routing


def count(bind, model):
    statement = sa.select(sa.func.count()).select_from(model)
    if not isinstance(bind, sa.Engine):
        return bind.scalar(statement)
    assert not bind.pool.checkedout()
    with bind.connect() as connection:
        return connection.scalar(statement)


def add_both(session):
    for model in (Order, Entry):
        session.add(model())
        session.flush()


def locked():
    return OperationalError("", (), Busy("another database is locked", code=5))


# -- several databases


@pytest.mark.slow
@pytest.mark.parametrize("mishap", ["request", "answer"])
@pytest.mark.parametrize("default", [None, "shop", "audit"])
def test_lost_commit_is_applied_once_when_a_second_database_is_only_read(
    run, shop, audit, proxy, calls, default, mishap
):
    def work(session):
        session.add(Order(id=count(session, Entry) + 1))

    bind = {"shop": shop, "audit": audit}.get(default)
    proxy.mishaps += [mishap, *["answer"] * (mishap == "answer")]  # a second COMMIT would fail
    run(session_class(bind=bind, binds={Order: shop, Entry: audit}), work)
    assert (count(shop, Order), len(calls)) == (1, 1 if mishap == "answer" else 2)
    assert len(proxy.mishaps) == (mishap == "answer")


@pytest.mark.parametrize("pair", ["shop audit", "shop foreign", "foreign shop"])
def test_session_with_two_binds_commits_to_both_databases(run, request, calls, pair):
    first, second = map(request.getfixturevalue, pair.split())
    run(session_class(bind=first, binds={Entry: second}), add_both)
    assert (count(first, Order), count(second, Entry), len(calls)) == (1, 1, 1)


def test_write_in_a_before_commit_listener_is_committed(run, shop, audit):
    made = session_class(bind=shop, binds={Entry: audit})
    sa.event.listen(made, "before_commit", lambda session: session.add(Entry()))
    run(made, lambda session: session.add(Order()))
    assert (count(shop, Order), count(audit, Entry)) == (1, 1)


@pytest.mark.parametrize(
    ("mishaps", "runs"), [(["answer", "answer"], 1), (["request"], 2)], ids=["answers", "request"]
)
def test_lost_commits_of_two_databases_are_each_applied_once(
    run, shop, audit, proxy, calls, mishaps, runs
):
    proxy.mishaps += mishaps
    run(session_class(binds={Order: shop, Entry: audit}), add_both)
    assert (count(shop, Order), count(audit, Entry), len(calls)) == (1, 1, runs)


@ENDED_ALREADY
@pytest.mark.parametrize("exactly_once", [True, False])
def test_no_retry_if_only_one_of_two_databases_has_committed(run, shop, audit, calls, exactly_once):
    commits = []

    def fail_the_second(_connection):
        commits.append(1)
        if len(commits) == 2:
            raise locked()

    for engine in (shop, audit):
        sa.event.listen(engine, "commit", fail_the_second)
    with pytest.raises(OperationalError, match="only some may have committed") as caught:
        run(session_class(binds={Order: shop, Entry: audit}), add_both, exactly_once=exactly_once)
    assert (caught.value.orig.is_retryable, caught.value.orig.is_ambiguous) == (False, True)
    assert (count(shop, Order) + count(audit, Entry), len(calls)) == (1, 1)


def test_transaction_that_only_reads_another_dialect_is_retried(run, shop, foreign, calls):
    def work(session):
        session.add(Order(id=count(session, Entry) + 1))
        session.flush()
        if len(calls) == 1:
            raise locked()

    run(session_class(bind=foreign, binds={Order: shop}), work)
    assert (count(shop, Order), len(calls)) == (1, 2)


def test_no_retry_after_a_write_to_another_dialect(run, shop, foreign, calls):
    def work(session):
        session.execute(sa.insert(Entry))
        raise locked()

    commits_each = foreign.execution_options(isolation_level="AUTOCOMMIT")
    with pytest.raises(OperationalError):
        run(session_class(bind=shop, binds={Entry: commits_each}), work)
    assert (count(foreign, Entry), len(calls)) == (1, 1)


def test_sharded_session_applies_a_lost_commit_once(run, shop, audit, proxy):
    made = session_class(
        ShardedSession,
        shards={"a": audit, "s": shop},
        shard_chooser=lambda *_, **__: "s",
        identity_chooser=lambda *_, **__: ["a", "s"],
        execute_chooser=lambda _: ["a", "s"],
    )
    proxy.mishaps.append("answer")
    run(made, lambda session: session.scalars(sa.select(Order)).all() or session.add(Order()))
    assert (count(shop, Order), count(audit, Order)) == (1, 0)


# -- several engines of one database


@pytest.mark.parametrize("reader", ["derived", "separate"])
def test_reads_routed_to_another_engine_see_the_transactions_writes(
    run, open_engine, proxy, calls, reader
):
    shop = open_engine(pool_size=1, max_overflow=0)
    if reader == "derived":
        reads = shop.execution_options(dqlite_consistency="session")
    else:
        reads = open_engine(query="&consistency=stale")

    def work(session):
        session.add(Order(id=count(session, Order) + 1))
        with session.begin_nested() as savepoint:
            session.add(Order())
            assert (count(session, Order), count(session, Entry)) == (2, 0)
            savepoint.rollback()
        return count(session, Order)

    proxy.mishaps.append("request")
    assert run(routing(shop, reads), work) == 1
    assert (count(shop, Order), len(calls)) == (1, 2)


def test_routing_reads_to_a_read_only_engine_still_allows_writes(run, shop):
    run(
        routing(shop, shop.execution_options(dqlite_read_only=True)),
        lambda session: session.add(Order(id=count(session, Order) + 1)),
    )
    assert count(shop, Order) == 1


def test_writing_one_database_through_engines_with_different_settings_is_refused(
    run, shop, open_engine
):
    made = session_class(bind=shop, binds={Entry: open_engine(query="&foreign_keys=true")})
    run(made, lambda session: session.add(Order(id=count(session, Entry) + 1)))
    with pytest.raises(InvalidRequestError, match="foreign_keys"):
        run(made, add_both)
    assert (count(shop, Order), count(shop, Entry)) == (1, 0)


def test_callers_connection_gets_its_settings_back(run, shop):
    with shop.connect() as connection:
        run(session_class(bind=connection), add_both)
        assert count(connection, Order) == 1
        assert not connection.connection.dbapi_connection.in_transaction


def test_the_session_is_an_ordinary_one_afterwards(run, shop):
    with run(session_class(bind=shop), lambda session: session) as session:
        assert count(session, Order) == 0
        assert not session.connection().connection.dbapi_connection.in_transaction
    assert not shop.pool.checkedout()


# -- functions that end the transaction


def connection_of(given):
    return given.connection() if isinstance(given, Session) else given


COMMITS = {
    "method": lambda given: given.commit(),
    "connection": lambda given: connection_of(given).commit(),
    "statement": lambda given: given.execute(sa.text("COMMIT")),
    "driver": lambda given: connection_of(given).connection.dbapi_connection.commit(),
}


@ENDED_ALREADY
@pytest.mark.parametrize("how", COMMITS)
@pytest.mark.parametrize("target", ["engine", "session"])
def test_no_retry_after_the_function_has_committed_by_itself(run, shop, calls, target, how):
    def work(given):
        given.execute(sa.insert(Order))
        COMMITS[how](given)
        raise locked()

    with pytest.raises(OperationalError):
        run(shop if target == "engine" else session_class(bind=shop), work)
    assert (count(shop, Order), len(calls)) == (1, 1)


def test_lost_commit_is_not_taken_as_applied_because_of_an_earlier_commit(run, shop, proxy):
    def work(connection):
        connection.exec_driver_sql("COMMIT")
        connection.execute(sa.insert(Order))
        proxy.mishaps.append("request")

    with pytest.raises(OperationalError, match="nothing was applied"):
        run(shop, work)
    assert count(shop, Order) == 0


def test_no_retry_after_an_error_in_after_commit(run, shop, calls):
    def fail(_session):
        raise locked()

    made = session_class(bind=shop)
    sa.event.listen(made, "after_commit", fail)
    with pytest.raises((OperationalError, InvalidRequestError)):
        run(made, add_both)
    assert (count(shop, Order), len(calls)) == (1, 1)


def test_swallowed_flush_error_still_fails_the_transaction(run, shop):
    def work(session):
        session.execute(sa.insert(Order), {"id": 1})
        session.add(Order(id=1))
        with suppress(IntegrityError):
            session.flush()

    with pytest.raises(PendingRollbackError):
        run(session_class(bind=shop), work)
    assert count(shop, Order) == 0


def test_connection_loss_inside_a_savepoint_is_retried(run, shop, calls, proxy):
    """The failure of ROLLBACK TO must not hide the error that allows a repetition."""

    def work(session):
        with session.begin_nested():
            if len(calls) == 1:
                proxy.mishaps.append("request")
                session.execute(sa.text("SELECT 1 AS LOST_AS_A_COMMIT"))
            session.add(Order())

    run(session_class(bind=shop), work)
    assert (count(shop, Order), len(calls)) == (1, 2)


@pytest.mark.skipif(not hasattr(Session, "execution_options"), reason="new in SQLAlchemy 2.1")
@pytest.mark.parametrize("options", [{"dqlite_begin": "concurrent"}, {"dqlite_read_only": True}])
def test_options_of_the_session_leave_the_write_lock_to_others(shop, run, options):
    def work(session):
        session.get(Order, 1)
        with shop.begin() as other:
            other.execute(sa.insert(Entry))

    run(session_class(bind=shop, execution_options=options), work, retries=0)


def test_connection_of_a_session_keeps_its_own_options(shop, run):
    with shop.connect() as connection:
        run(session_class(bind=connection), lambda session: session.add(Order()))
        assert not connection.get_execution_options()
