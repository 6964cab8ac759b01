"""Named locks on engines and connections."""

from __future__ import annotations

import asyncio
import gc
from contextlib import AsyncExitStack, ExitStack, contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from dqlite_dbapi import LockLost, LockTimeout, ProgrammingError
from sqlalchemy_dqlite import acquire_lock, lock, release_lock, run_transaction, try_lock

pytestmark = [pytest.mark.slow, pytest.mark.oldest]

SELECT = sa.text("SELECT 1")


@contextmanager
def raises(kind):
    with pytest.raises(sa.exc.DBAPIError, match="'job'") as caught:
        yield
    assert isinstance(caught.value.orig, kind)


def is_free(engine):
    with try_lock(engine, "job") as connection:
        return connection is not None


def test_lock_on_an_engine_yields_a_connection_and_releases_both_afterwards(db):
    with lock(db, "job") as connection, Session(connection) as session:
        assert not connection.in_transaction()
        session.execute(sa.text("CREATE TABLE t (a)"))
        session.commit()
        with lock(connection, "job", timeout=0) as same:
            assert same is connection
        with try_lock(db, "job", timeout=0.01) as other:
            assert (other, db.pool.checkedout()) == (None, 1)
        with raises(LockTimeout), lock(db, "job", timeout=0.01):
            pass
    assert db.pool.checkedout() == 0
    assert sa.inspect(db).has_table("t")
    assert is_free(db)


def test_an_exception_releases_the_lock_and_keeps_the_connection(db, caplog):
    with pytest.raises(ZeroDivisionError), lock(db, "job") as connection:  # noqa: PT012
        connection.exec_driver_sql("CREATE TABLE t (a)")
        raise ZeroDivisionError
    assert is_free(db)
    assert not sa.inspect(db).has_table("t")
    assert "is closed" not in caplog.text


def test_acquired_lock_is_exclusive_and_only_its_holder_can_release_it(db):
    with db.connect() as first, db.connect() as second:
        assert acquire_lock(first, "job")
        assert not acquire_lock(second, "job", blocking=False)
        with raises(ProgrammingError):
            release_lock(second, "job")
        release_lock(first, "job")
        assert is_free(db)


@pytest.mark.parametrize("reset", ["rollback", None])
def test_the_pool_does_not_reuse_a_connection_with_a_lock(make_engine, db, caplog, reset):
    engine = make_engine(pool_reset_on_return=reset)
    engine.dispose()  # the next pool has to do the same
    with Session(engine) as session:
        connection = session.connection()
        acquire_lock(connection, "job")
        session.commit()
        assert "['job']" in caplog.text
        with lock(db, "job"):
            assert not is_free(engine)
        with raises(LockLost):
            release_lock(connection, "job")


def test_a_session_does_not_go_on_after_its_commit_has_ended_the_lock(db):
    with Session(db) as session:
        with lock(session.connection(), "job"):
            session.execute(sa.text("CREATE TABLE t (a)"))
        session.commit()
        acquire_lock(session.connection(), "job")
        for end in (session.commit, session.rollback):
            end()
            with raises(LockLost):
                session.execute(SELECT)
        with raises(LockLost):
            release_lock(session.connection(), "job")
        assert session.scalar(SELECT) == 1
        assert not session.dispatch.after_begin


def test_garbage_collected_connection_keeps_its_lock_and_frees_its_pool_slot(members, url_for):
    url = url_for(members.addresses)
    engine = sa.create_engine(url)
    acquire_lock(engine.connect(), "job")

    async def forget():
        other = create_async_engine(sa.make_url(url).set(drivername="dqlite+aio"))
        await acquire_lock(await other.connect(), "other")
        gc.collect()
        assert other.pool.checkedout() == 0
        await other.dispose()

    asyncio.run(forget())
    gc.collect()
    assert engine.pool.checkedout() == 0
    for name in ("job", "other"):
        with try_lock(engine, name, timeout=0.1) as connection:
            assert connection is None
    engine.dispose()


def test_lock_context_that_is_never_exited_keeps_its_lock(members, url_for):
    url = url_for(members.addresses)
    engine = sa.create_engine(url)
    connection = ExitStack().enter_context(lock(engine, "job"))
    gc.collect()
    assert connection.scalar(SELECT) == 1
    assert not is_free(engine)
    release_lock(connection, "job")
    connection.close()

    async def forget():
        other = create_async_engine(sa.make_url(url).set(drivername="dqlite+aio"))
        await AsyncExitStack().enter_async_context(lock(other, "job"))
        gc.collect()
        await other.dispose()

    asyncio.run(forget())
    assert not is_free(engine)
    engine.dispose()


def test_lock_works_as_a_reentrant_decorator(db):
    @try_lock(db, "job")
    def work(depth):
        return work(depth - 1) if depth else is_free(db)

    assert not work(1)
    assert is_free(db)


def test_leaving_a_lock_block_with_uncommitted_writes_raises(db):
    create = sa.text("CREATE TABLE t (a)")
    refused = pytest.raises(sa.exc.InvalidRequestError, match="uncommitted writes")
    with refused, lock(db, "job") as connection, Session(connection) as session:
        connection.execute(SELECT)
        session.execute(create)
        session.commit()
    assert is_free(db)
    with lock(db, "job") as connection:
        connection.execute(SELECT)  # which leaves nothing to commit
    with db.begin() as connection, lock(connection, "job"):  # whose owner commits
        connection.execute(create)
    assert sa.inspect(db).has_table("t")


def test_run_transaction_accepts_a_connection_that_holds_a_lock(db):
    def work(connection):
        connection.exec_driver_sql("CREATE TABLE t (a)")
        return connection

    with lock(db, "job") as connection:
        connection.execute(SELECT)
        with pytest.raises(sa.exc.InvalidRequestError, match="even a SELECT"):
            run_transaction(connection, work)
        connection.commit()
        assert run_transaction(connection, work) is connection
        assert connection.exec_driver_sql("SELECT count(*) FROM dqlite_transactions").scalar() == 1
        assert not connection.connection.in_transaction  # it begins as before
        assert not is_free(db)
    assert sa.inspect(db).has_table("t")


def test_run_transaction_on_a_connection_survives_a_failover_unless_it_has_a_lock(
    create, url_for, victims, scheme, kill_leader
):
    attempts = []

    def work(connection):
        attempts.append(connection)
        if len(attempts) == 1:
            kill_leader()
        connection.exec_driver_sql("CREATE TABLE t (a)")

    engine = create(url_for(victims.addresses, scheme))
    with engine.connect() as connection:
        run_transaction(connection, work)
        assert len(attempts) == 2
        acquire_lock(connection, "job")
        connection.invalidate()
        with raises(LockLost):
            run_transaction(connection, work)
    assert sa.inspect(engine).has_table("t")


def test_run_transaction_takes_an_async_connection(members, url_for):
    async def main():
        engine = create_async_engine(url_for(members.addresses, "dqlite+aio"))
        with pytest.raises(sa.exc.InvalidRequestError, match="uncommitted writes"):  # noqa: PT012
            async with lock(engine, "job") as connection:
                await run_transaction(connection, lambda c: c.exec_driver_sql("CREATE TABLE t (a)"))
                await connection.exec_driver_sql("INSERT INTO t VALUES (1)")
        async with engine.connect() as connection:
            assert (await connection.exec_driver_sql("SELECT a FROM t")).all() == []
        await engine.dispose()

    asyncio.run(main())


def test_connection_garbage_collected_in_a_transaction_releases_its_lock(members, url_for):
    engine = sa.create_engine(url_for(members.addresses))
    forgotten = engine.connect()
    acquire_lock(forgotten, "job")
    forgotten.exec_driver_sql("CREATE TABLE t (a)")
    del forgotten
    gc.collect()
    assert engine.pool.checkedout() == 0
    with engine.connect() as first, engine.connect() as second:
        for each in (first, second):
            with lock(each, "job", timeout=30):
                pass
    engine.dispose()


def test_a_reconnect_does_not_hide_a_lost_lock(create, url_for, proxy, scheme):
    with create(url_for([proxy.address], scheme)).connect() as connection:
        acquire_lock(connection, "job")
        proxy.cut()
        for _ in range(3):
            with raises(LockLost):
                connection.execute(SELECT)
            connection.rollback()
        with raises(LockLost):
            acquire_lock(connection, "job")
        with raises(LockLost):
            release_lock(connection, "job")
        with lock(connection, "job"):
            assert connection.scalar(SELECT) == 1


def test_leaving_a_lock_block_raises_if_the_lock_was_lost(create, url_for, proxy, scheme):
    engine = create(url_for([proxy.address], scheme))
    with raises(LockLost), lock(engine, "job"):
        proxy.cut()
    assert is_free(engine)


def test_run_transaction_does_not_go_on_without_the_lock(db):
    with raises(LockLost), lock(db, "job") as connection:
        connection.invalidate()
        create = sa.text("CREATE TABLE t (a)")
        run_transaction(sessionmaker(connection), lambda session: session.execute(create))
    assert not sa.inspect(db).has_table("t")


def test_lock_functions_refuse_unsupported_targets(db):
    with pytest.raises(sa.exc.ArgumentError, match=r"Session\(connection\)"):
        lock(Session(db), "job")
    with pytest.raises(sa.exc.ArgumentError, match="needs a connection, not Engine"):
        acquire_lock(db, "job")
    with pytest.raises(sa.exc.ArgumentError, match="needs dqlite"):
        lock(sa.create_engine("sqlite://"), "job")


def test_async_lock_gives_tasks_mutual_exclusion(members, url_for):
    engine = create_async_engine(url_for(members.addresses, "dqlite+aio"))

    async def count():
        async with lock(engine, "job") as connection, AsyncSession(connection) as session:
            number = await session.scalar(sa.text("PRAGMA user_version"))
            await session.execute(sa.text(f"PRAGMA user_version = {number + 1}"))
            await session.commit()

    async def main():
        await asyncio.gather(*(count() for _ in range(10)))
        async with engine.connect() as connection:
            assert await connection.scalar(sa.text("PRAGMA user_version")) == 10
            assert await acquire_lock(connection, "job")
            async with try_lock(engine, "job") as other:
                assert other is None
            with raises(LockTimeout):
                async with lock(engine, "job", timeout=0):
                    pass
            await release_lock(connection, "job")
            with raises(LockLost):
                async with lock(connection, "job"):
                    await connection.invalidate()
        await engine.dispose()

    asyncio.run(main())


def test_a_cancelled_task_releases_its_lock(members, url_for):
    engine = create_async_engine(url_for(members.addresses, "dqlite+aio"))

    async def hold(has_lock):
        async with lock(engine, "job"):
            has_lock.set()
            await asyncio.Event().wait()

    async def main():
        has_lock = asyncio.Event()
        task = asyncio.ensure_future(hold(has_lock))
        await has_lock.wait()
        task.cancel()
        async with lock(engine, "job"):
            with pytest.raises(asyncio.CancelledError):
                await task
        await engine.dispose()

    asyncio.run(main())
