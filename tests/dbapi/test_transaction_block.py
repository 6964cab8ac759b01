"""`transaction()` blocks of both drivers."""

# ruff: noqa: PT012, SIM117 - the blocks, and how they nest, are what is tested
from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from dqlite_dbapi import (
    CommitUnknown,
    ConnectionClosed,
    ConnectionLost,
    ConnectionPool,
    DataError,
    IntegrityError,
    InterfaceError,
    OperationalError,
    ProgrammingError,
    Rollback,
    aio,
)

ENDLESS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"


@pytest.fixture
def other(single, database):
    """A connection with autocommit, which has made the table `t`."""
    with ConnectionPool(single.addresses, database, min_size=1, autocommit=True) as pool:
        with pool.connection() as connection:
            connection.execute("CREATE TABLE t (a UNIQUE)")
            yield connection


@pytest.fixture(params=[False, True], ids=["manual", "autocommit"])
def db(request, other, connect):
    return connect(autocommit=request.param)


def add(connection, value):
    return connection.execute("INSERT INTO t VALUES (?)", (value,))


def rows(connection):
    return [a for (a,) in connection.execute("SELECT a FROM t ORDER BY a").fetchall()]


def test_a_block_commits_at_its_end(db, other):
    with db.transaction() as block:
        assert (db.in_transaction, block.connection, block.savepoint_name) == (True, db, None)
        add(db, 1)
        assert rows(other) == []
    assert (db.in_transaction, rows(other)) == (False, [1])


def test_an_exception_undoes_only_its_block(db, other):
    with db.transaction():
        add(db, 1)
        with pytest.raises(IntegrityError), db.transaction():
            add(db, 2)
            with db.transaction():
                add(db, 3)
            add(db, 1)
        with db.transaction():
            add(db, 4)
    with pytest.raises(KeyError), db.transaction():
        add(db, 5)
        raise KeyError
    assert (db.in_transaction, rows(other)) == (False, [1, 4])


def test_a_block_in_an_open_transaction_is_a_savepoint(connection, other):
    add(connection, 1)
    with connection.transaction():
        add(connection, 2)
    with connection.transaction(force_rollback=True):
        add(connection, 3)
    assert rows(other) == []
    connection.commit()
    assert rows(other) == [1, 2]


def test_rollback_exception_unwinds_to_the_block_that_it_names(db, other):
    with db.transaction():
        add(db, 1)
        with db.transaction():
            add(db, 2)
            raise Rollback
        with db.transaction() as middle:
            add(db, 3)
            with db.transaction():
                raise Rollback(getattr(middle, "_target", middle))
            pytest.fail("the middle block went on")
        add(db, 4)
    with db.transaction():
        add(db, 5)
        raise Rollback
    assert rows(other) == [1, 4]


def test_force_rollback_hides_no_exception(db, other):
    with db.transaction() as block:
        add(db, 1)
        block.force_rollback = True
    with pytest.raises(KeyError), db.transaction(force_rollback=True):
        add(db, 2)
        raise KeyError
    assert (db.in_transaction, rows(other)) == (False, [])


def test_savepoint_names_may_be_arbitrary_and_repeated(db, other):
    with db.transaction('a "b";'):
        add(db, 1)
        db.execute('ROLLBACK TO "a ""b"";"')
        add(db, 2)
        with db.transaction('a "b";', force_rollback=True):
            add(db, 3)
    assert rows(other) == [2]


ENDS = {
    "commit": lambda db: db.commit(),
    "rollback": lambda db: db.rollback(),
    "with": lambda db: db.__enter__(),
    "COMMIT": lambda db: db.execute("end"),
    "ROLLBACK": lambda db: db.execute("ROLLBACK"),
    "script": lambda db: db.executescript("SELECT 1; COMMIT"),
    "autocommit": lambda db: setattr(db, "autocommit", True),
}


def test_commit_and_rollback_are_refused_inside_a_block(db, other):
    with db.transaction():
        db.executescript("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
        for end in ENDS.values():
            with pytest.raises(ProgrammingError, match=r"inside a transaction\(\) block"):
                end(db)
        assert rows(other) == []
    assert rows(other) == [1, 2]


def test_invalid_arguments_and_reuse_of_a_block_are_refused(db):
    with pytest.raises(InterfaceError, match="begin is 'now'"):
        db.transaction(begin="now")
    with pytest.raises(ProgrammingError, match="savepoint_name"):
        db.transaction(True)
    with pytest.raises(DataError), db.transaction("\0"):
        pass
    with db.transaction() as block, pytest.raises(ProgrammingError, match="only once"), block:
        pass
    with pytest.raises(ConnectionClosed), db.transaction():
        db.close()


def test_nothing_is_stored_after_sqlite_has_rolled_back(db, other):
    with pytest.raises(OperationalError, match="whole transaction"), db.transaction():
        add(db, 1)
        with pytest.raises(IntegrityError), db.transaction():
            db.execute("INSERT OR ROLLBACK INTO t VALUES (1)")
        for use in (lambda: add(db, 2), lambda: rows(db), db.transaction().__enter__):
            with pytest.raises(OperationalError, match="whole transaction"):
                use()
    assert rows(db) == rows(other) == []


def test_failed_savepoint_rollback_aborts_the_transaction(db, other):
    with pytest.raises(ConnectionLost), db.transaction():
        with db.transaction("gone"):
            add(db, 1)
            db.execute("RELEASE gone")
            raise Rollback
    add(other, 2)
    assert rows(db) == [2]


def test_a_refused_commit_is_rolled_back(db, other):
    other.execute("CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)")
    db.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(IntegrityError), db.transaction():
        add(db, 1)
        db.execute("INSERT INTO child VALUES (2)")
    assert (db.in_transaction, rows(db)) == (False, [])


def test_blocks_that_end_out_of_order_store_nothing(db, other):
    first, second = db.transaction(), db.transaction()
    for number, block in enumerate((first, second)):
        block.__enter__()
        add(db, number)
    with pytest.raises(ProgrammingError, match="began later"):
        first.__exit__(None, None, None)
    with pytest.raises(OperationalError, match="whole transaction"):
        second.__exit__(None, None, None)
    assert rows(db) == []


def test_blocks_that_read_and_write_lose_no_update(connect, other):
    def count(db):
        for _ in range(10):
            with db.transaction():
                add(db, len(rows(db)))

    with ThreadPoolExecutor() as threads:
        list(threads.map(count, [connect(busy_timeout=60) for _ in range(3)]))
    assert rows(other) == list(range(30))


@pytest.mark.parametrize(("query_only", "options"), [(0, {"begin": "deferred"}), (1, {})])
def test_a_reading_block_sees_one_state_and_lets_others_write(db, other, query_only, options):
    db.execute(f"PRAGMA query_only = {query_only}")
    with db.transaction(**options):
        assert rows(db) == []
        add(other, 1)
        assert rows(db) == []
    assert rows(db) == [1]


def test_a_block_in_run_transaction_is_a_savepoint(driver, driver_open, other):
    def work(db):
        add(db, 1)
        with db.transaction(force_rollback=True):
            add(db, 2)

    driver.run(driver_open(), work)
    assert rows(other) == [1]


def test_a_pool_does_not_reuse_a_connection_inside_a_block(single, database, other):
    with ConnectionPool(single.addresses, database, min_size=1) as pool:
        first = pool.getconn()
        first.transaction().__enter__()
        add(first, 1)
        pool.putconn(first)
        with pool.connection() as second, second.transaction():
            add(second, 2)
    assert rows(other) == [2]


# -- failures


@pytest.mark.parametrize(("mishap", "stored"), [("request", []), ("answer", [1])])
def test_a_lost_commit_is_reported(driver_open, proxy, other, mishap, stored):
    db = driver_open([proxy.address], failover="raise")
    proxy.mishaps.append(mishap)
    with pytest.raises(CommitUnknown), db.transaction():
        add(db, 1)
    assert rows(db) == stored


@pytest.mark.slow
def test_a_failover_ends_all_blocks_although_its_error_is_caught(driver_open, victims):
    db = driver_open(victims.addresses, autocommit=True)
    db.execute("CREATE TABLE t (a)")
    with pytest.raises(ConnectionLost, match="outermost"), db.transaction():
        add(db, 1)
        victims.kill(victims.leader_index())
        for value in (2, 3):
            with pytest.raises(ConnectionLost), db.transaction():
                add(db, value)
    with db.transaction():
        add(db, 4)
    assert rows(db) == [4]


@pytest.mark.parametrize("is_repeated", [False, True])
def test_block_is_atomic_wherever_its_task_is_cancelled(single, database, other, is_repeated):
    async def work(db, number):
        async with db.transaction():
            await add(db, number)
            async with db.transaction():
                await add(db, -number)
                await asyncio.sleep(0)
            async with db.transaction(force_rollback=True):
                await add(db, "undone")

    async def attempt(db, number):
        """Cancel `work` when it sends its statement `number`; return how it has ended."""
        sent = []

        def cancel():
            if task.cancel() and is_repeated:  # as the cancel scopes of anyio do
                asyncio.get_running_loop().call_soon(cancel)

        def trace(sql):
            sent.append(sql)
            if len(sent) == number:
                cancel()

        async def watched():
            try:
                await work(db, number)
            except asyncio.CancelledError as error:
                return "unknown" if isinstance(error.__cause__, CommitUnknown) else "cancelled"
            return "done"

        db.set_trace_callback(trace)
        task = asyncio.ensure_future(watched())
        end = await task
        db.set_trace_callback(None)
        async with db.transaction():
            found = await db.execute("SELECT count(*) FROM t WHERE abs(a) IN (0, ?)", (number,))
            return end, (await found.fetchone())[0]

    async def main():
        async with aio.connect(single.addresses, database) as db:
            return [await attempt(db, number) for number in range(1, 12)]

    *before, committing, last = asyncio.run(main())
    assert before == [("cancelled", 0)] * 9
    assert committing in [("unknown", 0), ("unknown", 2)]
    assert last == ("done", 2)


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("is_many", [False, True])
def test_cancelled_write_needs_a_rollback_only_after_earlier_writes(
    single, database, other, is_first, is_many
):
    async def main():
        async with aio.connect(single.addresses, database) as db:
            if not is_first:
                await add(db, 1)
            sql = f"INSERT INTO t SELECT iif(?, ({ENDLESS}), 2)"
            call = db.executemany(sql, [(0,), (1,)]) if is_many else db.execute(sql, (1,))
            task, seen = asyncio.ensure_future(call), []

            def trace(text):
                seen.append(text)
                if seen.count(sql) == 1 + is_many:
                    task.cancel()

            db.set_trace_callback(trace)
            with pytest.raises(asyncio.CancelledError):
                await task
            if not is_first:
                with pytest.raises(ConnectionLost):
                    await add(db, 3)
                await db.rollback()
            await add(db, 3)

    asyncio.run(main())
    assert rows(other) == [3]
