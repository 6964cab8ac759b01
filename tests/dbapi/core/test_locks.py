"""Named locks of both drivers."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import (
    CommitUnknown,
    Deadlock,
    Interrupted,
    LockLost,
    LockTimeout,
    NotSupportedError,
    ProgrammingError,
    Timeout,
)
from dqlite_node import LocalCluster
from tests.support.leaders import transfer_at_once
from tests.support.locks import claims, wait_for_waiters
from tests.support.plain import plain
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ENDLESS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(8)
    yield pool
    pool.shutdown(wait=False)  # what still waits ends with its connection


def is_free(connection, name="job"):
    if not connection.acquire_lock(name, blocking=False):
        return False
    connection.release_lock(name)
    return True


def transfer(cluster, index):
    """Make a member the leader."""
    transfer_at_once(cluster.addresses, cluster.members[index].id)
    wait_until(lambda: cluster.leader_index() == index)


def depose(cluster):
    """Move the leadership to another member; the sockets stay open. Return the former leader."""
    former = cluster.leader_index()
    transfer(cluster, (former + 1) % 3)
    return former


# -- holding


def test_a_lock_lasts_across_commits_and_rollbacks(connect, connection, table):
    other = connect()
    with connection.lock("job"):
        for end in (connection.commit, connection.rollback):
            connection.execute("DELETE FROM t")
            end()
            assert connection.locks == {"job"}
            assert not is_free(other)
        assert is_free(other, "another job")
    assert connection.locks == set()
    assert is_free(other)


def test_each_database_has_its_own_locks(driver_connect, single, database, connection):
    with closing(driver_connect(single.addresses, database + "2")) as other, connection.lock("job"):
        assert is_free(other)
        assert claims(other) == []


def test_a_lock_is_released_as_often_as_it_was_acquired(connect, connection):
    other = connect()
    with connection.lock("job"):
        with connection.lock("job", timeout=0):
            pass
        assert not is_free(other)
    assert is_free(other)
    with pytest.raises(ProgrammingError, match="does not hold the lock 'job'"):
        connection.release_lock("job")


def test_an_exception_releases_the_lock(connect, connection):
    with pytest.raises(ZeroDivisionError), connection.lock("job"):
        raise ZeroDivisionError
    assert is_free(connect())


@pytest.mark.parametrize("begin", ["deferred", "immediate", "exclusive"])
def test_a_lock_needs_neither_a_transaction_nor_the_write_lock(connect, connection, table, begin):
    connection.execute("DELETE FROM t")
    other = connect(begin=begin, busy_timeout=0)
    with other.lock("job"):
        assert not other.in_transaction
    assert not other.in_transaction


@pytest.mark.parametrize(("end", "rows"), [("COMMIT", 0), ("ROLLBACK", 3)])
def test_lock_release_waits_until_the_open_transaction_ends(
    connect, connection, table, threads, end, rows
):
    other = connect()
    with connection.lock("job"):
        connection.execute("DELETE FROM t")
    waiting = threads.submit(other.acquire_lock, "job")
    wait_for_waiters(connection, 1)
    assert connection.in_transaction
    connection.execute(end)
    assert waiting.result()
    assert other.execute("SELECT count(*) FROM t").fetchone() == (rows,)


def test_a_lock_that_is_acquired_again_in_the_transaction_outlasts_it(connect, connection, table):
    connection.execute("DELETE FROM t")
    assert is_free(connection)
    with connection.lock("job"):
        connection.commit()
        assert not is_free(connect())


def test_locking_keeps_a_half_read_result(connection):
    rows = connection.execute(ENDLESS.replace("max(n) FROM c", "n FROM c LIMIT 100000"))
    with connection.lock("job"):
        more = connection.execute(ENDLESS.replace("max(n) FROM c", "n FROM c LIMIT 100000"))
    assert len(rows.fetchall()) == len(more.fetchall()) == 100000


def test_changing_timeouts_keeps_the_lock(connect, connection):
    with connection.lock("job"):
        connection.timeout = 5
        connection.execute("PRAGMA busy_timeout = 1")
        connection.execute("SELECT 1", consistency="leader")
        assert not is_free(connect())


def test_an_operator_sees_holders_and_waiters(connect, connection, threads):
    name = 'a "job"\n\N{SNOWMAN}'
    with connection.lock(name):
        waiting = threads.submit(connect().acquire_lock, name)
        wait_for_waiters(connection, 1)
        holder, waiter = claims(connection)
    assert waiting.result()
    assert (holder["name"], holder["granted"], waiter["granted"]) == (name, True, False)
    assert holder["client"].endswith(f":{os.getpid()}")
    assert (holder["session"],) == connection.execute("SELECT dqlite_session()").fetchone()


@pytest.mark.parametrize("name", ["", "x" * 256, "é" * 128, "a\0b", "\ud800", 7, b"job", None])
def test_a_bad_name_is_refused(connection, name):
    with pytest.raises(ProgrammingError, match="name of a lock"):
        connection.acquire_lock(name)


@pytest.mark.parametrize(
    "options",
    [
        {"timeout": -2},
        {"timeout": float("nan")},
        {"timeout": "1"},
        {"timeout": 1, "blocking": False},
    ],
)
def test_a_bad_timeout_is_refused(connection, options):
    with pytest.raises(ProgrammingError, match="timeout"):
        connection.acquire_lock("job", **options)


def test_plain_libdqlite_members_refuse_named_locks(driver_connect):
    with (
        LocalCluster(1, launcher=plain()) as cluster,
        closing(driver_connect(cluster.addresses, "plain")) as connection,
    ):
        connection.execute("CREATE TABLE t (a)")
        with pytest.raises(NotSupportedError, match="named locks"):
            connection.acquire_lock("job")
        connection.commit()
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)


# -- waiting


def test_a_timeout_names_the_lock_and_keeps_the_connection(connect, connection):
    other = connect()
    with connection.lock("job"), other.lock("own"):
        assert not other.acquire_lock("job", timeout=0.01)
        with pytest.raises(LockTimeout, match="'job'") as caught, other.lock("job", timeout=0.01):
            pass
        assert isinstance(caught.value, Timeout)
        assert not caught.value.is_disconnect
        assert [claim["granted"] for claim in claims(other)] == [True, True]


def test_waiters_keep_their_order_for_longer_than_their_timeout(connect, connection, threads):
    order = []

    def work(number, waiter):
        with waiter.lock("job"):
            order.append(number)

    with connection.lock("job"):
        waiting = []
        for number in range(5):
            waiting.append(threads.submit(work, number, connect(timeout=3 + number / 10)))
            wait_for_waiters(connection, number + 1)
        wait_until(lambda: claims(connection)[-1]["ms"] > 3500, pause=0.1)
    assert [each.result() for each in waiting] == [None] * 5
    assert order == [0, 1, 2, 3, 4]


def test_a_cancelled_wait_keeps_the_other_locks(connect, connection, threads):
    other = connect()
    with connection.lock("job"), other.lock("own"):
        waiting = threads.submit(other.acquire_lock, "job")
        wait_for_waiters(connection, 1)
        other.cancel()
        with pytest.raises(Interrupted):
            waiting.result()
        assert [claim["granted"] for claim in claims(other)] == [True, True]


def test_a_cancelled_task_leaves_the_queue(single, database):
    async def main(holder):
        async with dqlite_dbapi.aio.connect(single.addresses, database) as waiter:
            task = asyncio.ensure_future(waiter.acquire_lock("job"))
            await asyncio.to_thread(wait_for_waiters, holder, 1)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            holder.release_lock("job")
            assert holder.acquire_lock("job")
            assert not await waiter.acquire_lock("job", blocking=False)

    with closing(dqlite_dbapi.connect(single.addresses, database)) as holder:
        holder.acquire_lock("job")
        asyncio.run(main(holder))


@pytest.mark.parametrize("size", [2, 3])
def test_wait_that_would_deadlock_is_refused(connect, threads, size):
    *others, last = everybody = [connect() for _ in range(size)]
    for number, each in enumerate(everybody):
        each.acquire_lock(str(number))
    waiting = [threads.submit(each.acquire_lock, str(n + 1)) for n, each in enumerate(others)]
    wait_for_waiters(last, size - 1)
    assert not is_free(last, "0")
    with pytest.raises(Deadlock, match="'0'"):
        last.acquire_lock("0")
    last.release_lock(str(size - 1))
    assert waiting[-1].result()


# -- the end of a holder


def test_closing_the_connection_releases_its_locks(connect, connection):
    connection.acquire_lock("job")
    connection.close()
    assert connection.locks == set()
    assert connect().acquire_lock("job")


def test_garbage_collected_connection_keeps_its_lock(
    driver_connect, single, database, connection, caplog
):
    caplog.set_level("INFO", "dqlite_dbapi.connection")
    assert driver_connect(single.addresses, database).acquire_lock("job")
    wait_until(lambda: (gc.collect(), "keeps the locks ['job']" in caplog.text)[1])
    assert not connection.acquire_lock("job", timeout=0.1)


def test_garbage_collected_lock_block_keeps_its_lock(single, database, connection):
    async def forget():
        other = await dqlite_dbapi.aio.connect(single.addresses, database)
        await AsyncExitStack().enter_async_context(other.lock("other"))

    asyncio.run(forget())
    ExitStack().enter_context(dqlite_dbapi.connect(single.addresses, database).lock("job"))
    gc.collect()
    assert not is_free(connection)
    assert not is_free(connection, "other")


def test_lock_works_as_a_decorator(single, database, connection):
    with closing(dqlite_dbapi.connect(single.addresses, database)) as holder:
        assert not holder.lock("job")(is_free)(connection)
        assert is_free(connection)


def test_connection_collected_in_a_transaction_releases_its_locks(
    driver_connect, single, database, connection, caplog
):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        forgotten = driver_connect(single.addresses, database)
        forgotten.acquire_lock("job")
        forgotten.execute("CREATE TABLE t (a)")
        del forgotten
        wait_until(lambda: (gc.collect(), is_free(connection))[1])
    connection.execute("CREATE TABLE t (a)")
    assert "the locks ['job'] were released" in caplog.text


FORKS = """
import os, sys, dqlite_dbapi
connection = dqlite_dbapi.connect(*sys.argv[1:])
connection.acquire_lock("job")
if os.fork() == 0:
    try:
        connection.execute("SELECT 1")
    except dqlite_dbapi.Error as error:
        print(type(error).__name__, len(connection.locks), flush=True)
sys.stdin.read()
"""


def test_a_forked_child_neither_holds_nor_keeps_the_lock(single, database, connection):
    command = [sys.executable, "-c", FORKS, single.addresses[0], database]
    with subprocess.Popen(command, stdin=-1, stdout=-1, text=True) as parent:
        assert parent.stdout.readline() == "LockLost 0\n"
        assert not is_free(connection)
        parent.kill()
        assert connection.acquire_lock("job")


def test_a_pool_does_not_reuse_a_connection_with_a_lock(single, database, connection, caplog):
    with dqlite_dbapi.ConnectionPool(single.addresses, database, min_size=1, max_size=1) as pool:
        with pool.connection() as first, first.lock("job"):
            pass
        with pool.connection() as second:
            second.acquire_lock("job")
        with pool.connection() as third:
            assert first is second is not third
            assert connection.acquire_lock("job")
    assert "['job']" in caplog.text


# -- losing a lock

USES = {
    "select": lambda connection: connection.execute("SELECT 1"),
    "stale": lambda connection: connection.execute("SELECT 1", consistency="stale"),
    "session": lambda connection: connection.execute("SELECT 1", consistency="session"),
    "linearizable": lambda connection: connection.execute("SELECT 1", consistency="linearizable"),
    "write": lambda connection: connection.execute("INSERT INTO t VALUES (1)"),
    "many": lambda connection: connection.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)]),
    "script": lambda connection: connection.executescript("INSERT INTO t VALUES (1); SELECT 1"),
    "again": lambda connection: connection.acquire_lock("job"),
    "another": lambda connection: connection.acquire_lock("another"),
}


@pytest.mark.parametrize("regained", [False, True])
def test_nothing_runs_until_a_lost_lock_is_released(driver_open, victims, regained):
    holders = {use: driver_open(victims.addresses) for use in USES}
    holders["write"].executescript("CREATE TABLE t (a)")
    for use, holder in holders.items():
        holder.acquire_lock("job" if use == "again" else use)
    former = depose(victims)
    if regained:
        transfer(victims, former)
    for first, holder in holders.items():
        for use in (first, *USES):
            with pytest.raises(LockLost) as caught:
                USES[use](holder)
            assert not caught.value.is_retryable
        assert holder.locks == set()
        with pytest.raises(LockLost):
            holder.release_lock("job" if first == "again" else first)
        assert holder.execute("SELECT count(*) FROM t").fetchone() == (0,)
        assert is_free(holder)


def test_leaving_the_block_raises_lock_lost_after_a_failover(driver_open, victims):
    holder = driver_open(victims.addresses)
    with pytest.raises(LockLost, match="'job'"), holder.lock("job"):
        victims.kill(victims.leader_index())
    assert is_free(holder)


def test_a_transaction_is_lost_with_the_lock(driver_open, victims):
    holder = driver_open(victims.addresses)
    holder.acquire_lock("job")
    holder.execute("CREATE TABLE t (a)")
    depose(victims)
    for use in (USES["write"], USES["select"], lambda connection: connection.commit()):
        with pytest.raises(LockLost):
            use(holder)
    holder.rollback()
    with pytest.raises(LockLost):
        holder.execute("SELECT 1")


def test_statement_timeout_loses_the_lock(connect, connection):
    holder = connect()
    holder.acquire_lock("job")
    holder.timeout = 0.2
    with pytest.raises(Timeout):
        holder.execute(ENDLESS)
    with pytest.raises(LockLost):
        holder.execute("SELECT 1")
    assert connection.acquire_lock("job")


def test_run_transaction_does_not_go_on_without_the_lock(driver, driver_open, victims):
    holder, calls = driver_open(victims.addresses), []

    def work(connection):
        calls.append(depose(victims))
        connection.execute("CREATE TABLE t (a)")

    with pytest.raises(LockLost), holder.lock("job"):
        driver.run(holder, work)
    assert len(calls) == 1


def test_unknown_commit_can_be_resolved_after_the_lock_is_released(driver, driver_open, proxy):
    holder = driver_open([proxy.address], failover="raise")
    proxy.mishaps.append("answer")
    with pytest.raises(CommitUnknown) as caught, holder.lock("job"):
        driver.run(holder, lambda connection: connection.execute("CREATE TABLE t (a)"))
    assert driver.was_applied(holder, caught.value.token)


@pytest.mark.parametrize("fault", ["kill", "pause", "depose"])
def test_waiter_gets_the_lock_from_the_next_leader(driver_open, victims, threads, fault):
    holder, waiter = driver_open(victims.addresses), driver_open(victims.addresses)
    holder.acquire_lock("job")
    holder.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    waiting = threads.submit(waiter.acquire_lock, "job")
    wait_for_waiters(holder, 1)
    if fault == "depose":
        depose(victims)
    else:
        getattr(victims, fault)(victims.leader_index())
    assert waiting.result()
    assert waiter.execute("SELECT a FROM t", consistency="stale").fetchall() == [(1,)]
    with pytest.raises(LockLost):
        holder.execute("SELECT 1")


def test_a_waiter_notices_a_frozen_leader_without_a_successor(driver_open, threads):
    with LocalCluster(1) as cluster:
        holder, waiter = driver_open(cluster.addresses), driver_open(cluster.addresses, timeout=2)
        holder.acquire_lock("job")
        waiting = threads.submit(waiter.acquire_lock, "job")
        wait_for_waiters(holder, 1)
        cluster.pause(0)
        try:
            with pytest.raises(Timeout):
                waiting.result()
        finally:
            cluster.resume(0)
