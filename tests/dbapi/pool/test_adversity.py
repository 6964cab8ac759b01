"""Pools through Ctrl-C, cancellation, fork, garbage collection and the loss of the leader."""

from __future__ import annotations

import asyncio
import gc
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from dqlite_dbapi import CommitUnknown, Error, InterfaceError
from dqlite_dbapi.aio.pool import AsyncConnectionPool
from dqlite_dbapi.pool import ConnectionPool
from tests.support.pools import sockets
from tests.support.programs import run_program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def drop(pools):
    """Lose the last reference to pools."""
    pools.clear()
    gc.collect()


# --- threads --------------------------------------------------------------------------------------


def test_a_closed_pool_does_not_warn_of_the_connection_that_it_was_opening(
    single, database, caplog
):
    has_begun, may_fail, workers = threading.Event(), threading.Event(), []

    def configure(connection):
        workers.append(threading.current_thread())
        has_begun.set()
        may_fail.wait()
        connection.execute("X")

    pool = ConnectionPool(single.addresses, database, min_size=1, configure=configure)
    has_begun.wait()
    pool.close(timeout=0)
    may_fail.set()
    workers[0].join()
    assert "could not open" not in caplog.text


def test_pool_runs_one_worker_thread_and_only_when_needed(single, database):
    before = set(threading.enumerate())
    pool = ConnectionPool(single.addresses, database, min_size=0, max_size=3, max_idle=0.1)
    assert set(threading.enumerate()) <= before
    with pool.connection(), pool.connection():
        assert len(set(threading.enumerate()) - before) == 1
    wait_until(lambda: set(threading.enumerate()) <= before)
    with pool.connection():
        pass
    pool.close()
    assert set(threading.enumerate()) <= before


def test_unclosed_pool_emits_a_resource_warning(single, database):
    before = set(threading.enumerate())
    pools = [ConnectionPool(single.addresses, database, min_size=1)]
    pools[0].wait(10)
    with pytest.warns(ResourceWarning):
        drop(pools)
    wait_until(lambda: set(threading.enumerate()) <= before)


def test_ctrl_c_in_the_block_rolls_back_and_returns_the_connection(single, database):
    with ConnectionPool(single.addresses, database, min_size=1) as pool:
        with pytest.raises(KeyboardInterrupt), pool.connection() as connection:  # noqa: PT012
            connection.execute("CREATE TABLE t (a)")
            signal.raise_signal(signal.SIGINT)
        with pool.connection() as connection:
            assert connection.execute("SELECT * FROM sqlite_master").fetchall() == []


def test_ctrl_c_while_waiting_leaks_no_connection(single, database):
    def interrupt():
        wait_until(lambda: pool.get_stats()["requests_waiting"])
        time.sleep(0.05)  # from its place in the queue to the wait itself
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    with ConnectionPool(single.addresses, database, min_size=1) as pool:
        with pool.connection(), ThreadPoolExecutor() as threads:
            threads.submit(interrupt)
            with pytest.raises(KeyboardInterrupt), pool.connection():
                pass
        with pool.connection() as connection:
            assert connection.execute("SELECT 1").fetchall() == [(1,)]


HANDLING = """
import random, signal, sys
from dqlite_dbapi.pool import ConnectionPool

def use(*_):
    global calls
    calls += 1
    pool.resize(2)
    signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00003, 0.0002))

calls = 0
with ConnectionPool(sys.argv[1], sys.argv[2], min_size=2) as pool:
    pool.wait()
    signal.signal(signal.SIGALRM, use)
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    while calls < 1000:
        with pool.connection():
            pass
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0)
"""


def test_signal_handler_can_use_the_pool_at_any_time(single, database):
    run_program(HANDLING, single, database)


FORKING = """
import os, sys
from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.pool import ConnectionPool

pool = ConnectionPool(sys.argv[1], sys.argv[2], min_size=2)
pool.wait()
with pool.connection() as mine:
    mine.execute("CREATE TABLE t (a)")
    child = os.fork()
    if child == 0:
        try:
            mine.execute("INSERT INTO t VALUES ('a child must not write here')")
        except ConnectionLost:
            mine.rollback()
        pool.putconn(mine)
        assert pool.get_stats()["pool_size"] == 0
        with pool.connection() as own:
            assert own.execute("SELECT 1").fetchone() == (1,)
        pool.wait()
        pool.close()
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    mine.execute("INSERT INTO t VALUES (1)")
with pool.connection() as first, pool.connection() as second:
    assert first.execute("SELECT * FROM t").fetchall() == [(1,)]
    assert second.execute("SELECT * FROM t").fetchall() == [(1,)]
assert pool.get_stats()["connections_num"] == 2
pool.close()
"""

FORKING_WITH_ASYNCIO = """
import asyncio, os, sys
from dqlite_dbapi.aio.pool import AsyncConnectionPool

pool = AsyncConnectionPool(sys.argv[1], sys.argv[2], min_size=2)

async def use():
    await pool.wait()
    async with pool.connection() as connection:
        assert await (await connection.execute("SELECT 1")).fetchone() == (1,)

def in_child():
    assert pool.get_stats()["pool_size"] == 0
    asyncio.run(use())

async def main():
    await use()
    child = os.fork()
    if child == 0:
        asyncio._set_running_loop(None)
        in_child()
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    await use()
    assert pool.get_stats()["connections_num"] == 2
    await pool.close()

asyncio.run(main())
"""


@pytest.mark.parametrize("program", [FORKING, FORKING_WITH_ASYNCIO], ids=["sync", "aio"])
def test_a_forked_child_has_a_pool_of_its_own(single, database, program):
    run_program(program, single, database)


# --- tasks ----------------------------------------------------------------------------------------


def test_cancelled_tasks_leak_no_connection(single, database):
    async def main():
        async with AsyncConnectionPool(single.addresses, database, min_size=1) as pool:
            await pool.wait(10)

            async def use():
                async with pool.connection() as connection:
                    await connection.execute("SELECT 1")
                    has_lease.set()
                    await asyncio.sleep(60)

            has_lease = asyncio.Event()
            tasks = [asyncio.create_task(use()) for _ in range(3)]
            await has_lease.wait()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            stats = pool.get_stats()
            assert (stats["requests_waiting"], stats["pool_available"]) == (0, 1)
            async with pool.connection(timeout=5) as connection:
                await connection.execute("SELECT 1")

    asyncio.run(main())


def test_cancelling_at_any_time_leaks_no_connection(single, database):
    async def use(pool):
        async with pool.connection() as connection:
            await connection.execute("INSERT INTO t VALUES (1)")

    async def main():
        async with AsyncConnectionPool(single.addresses, database, min_size=0, max_size=2) as pool:
            async with pool.connection() as connection:
                await connection.execute("CREATE TABLE t (a)")
            for number in range(60):
                tasks = [asyncio.create_task(use(pool)) for _ in range(3)]
                await asyncio.sleep(number * 0.00005)
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            async with pool.connection(timeout=10), pool.connection(timeout=10):
                stats = pool.get_stats()
                assert (stats["pool_size"], stats["pool_available"]) == (2, 0)

    asyncio.run(main())


def test_closing_ends_every_task(single, database):
    async def main():
        async with AsyncConnectionPool(single.addresses, database, min_size=3):
            pass
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


ENDING = """
import asyncio, socket
from dqlite_dbapi import PoolTimeout
from dqlite_dbapi.aio.pool import AsyncConnectionPool

silent = socket.create_server(("127.0.0.1", 0))  # accepts, and never answers

async def main():
    pool = AsyncConnectionPool("127.0.0.1:%d" % silent.getsockname()[1], min_size=3)
    try:
        await pool.getconn(timeout=0.2)
    except PoolTimeout:
        pass

asyncio.run(main())
"""


def test_program_exits_cleanly_while_connections_are_being_opened(single, database):
    run_program(ENDING, single, database)


def test_pool_can_be_reused_in_a_later_event_loop(single, database):
    pool = AsyncConnectionPool(single.addresses, database, min_size=1)

    async def use():
        async with pool, pool.connection() as connection:
            assert await (await connection.execute("SELECT 1")).fetchone() == (1,)

    asyncio.run(use())
    asyncio.run(use())


def test_two_event_loops_at_once_are_refused(single, database, loop_thread):
    pool = AsyncConnectionPool(single.addresses, database, min_size=1)
    loop_thread.run(pool.wait(10))
    with pytest.raises(InterfaceError):
        asyncio.run(pool.getconn())
    loop_thread.run(pool.close())


def test_an_asyncio_pool_that_is_dropped_open_closes_its_sockets(single, database):
    async def main():
        gc.collect()
        before = sockets()
        pools = [AsyncConnectionPool(single.addresses, database, min_size=2)]
        await pools[0].wait(10)
        with pytest.warns(ResourceWarning):
            drop(pools)
        await asyncio.to_thread(wait_until, lambda: sockets() <= before)

    asyncio.run(main())


# --- failover -------------------------------------------------------------------------------------


def test_no_row_is_lost_or_doubled_when_the_leader_dies(new_pool, victims):
    """Pooled writers with rows of their own, and the leader killed under them."""
    pool = new_pool(victims.addresses, min_size=2, max_size=4)
    with pool.connection() as connection:
        connection.execute("CREATE TABLE t (a)")
    acknowledged, unknown, failed, stop = [], [], [], threading.Event()

    def write(writer):
        number = 0
        while not stop.is_set():
            number += 1
            row = writer * 1_000_000 + number
            try:
                with pool.connection() as connection:
                    connection.execute("INSERT INTO t VALUES (?)", (row,))
            except CommitUnknown:
                unknown.append(row)
            except Error as error:
                failed.append(error)
            else:
                acknowledged.append(row)

    with ThreadPoolExecutor(6) as executor:
        writers = [executor.submit(write, writer) for writer in range(6)]
        try:
            wait_until(lambda: len(acknowledged) > 100)
            victims.kill(victims.leader_index())
            goal = len(acknowledged) + 200
            wait_until(lambda: len(acknowledged) > goal)
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert [error for error in failed if not error.is_retryable] == []
    with pool.connection() as connection:
        rows = [row for (row,) in connection.execute("SELECT a FROM t")]
    assert len(rows) == len(set(rows))
    assert set(acknowledged) <= set(rows) <= set(acknowledged) | set(unknown)
    stats = pool.get_stats()
    assert stats["pool_available"] == stats["pool_size"] <= 4
