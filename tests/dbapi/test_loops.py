"""An asyncio connection that outlives its event loop, as with several `asyncio.run`."""

from __future__ import annotations

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from dqlite_dbapi import ConnectionLost, InterfaceError
from dqlite_dbapi.aio import connect
from dqlite_dbapi.network import async_io
from dqlite_dbapi.protocol.effects import Sleep
from dqlite_dbapi.protocol.leader.failover_detection import SuccessorSearch
from dqlite_node import LocalCluster
from tests.support.twins import Watchless

pytestmark = pytest.mark.slow
MANY_ROWS = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)"
    " SELECT i, zeroblob(2000) FROM n"
)


def test_each_statement_runs_once_in_the_next_loop(single, database):
    async def begin():
        connection = await connect(single.addresses, database, autocommit=True)
        await connection.execute("CREATE TABLE t (a)")
        return connection

    connection = asyncio.run(begin())
    for value in range(3):
        asyncio.run(connection.execute("INSERT INTO t VALUES (?)", (value,)))

    async def read():
        return await (await connection.execute("SELECT a FROM t")).fetchall()

    assert asyncio.run(read()) == [(0,), (1,), (2,)]
    asyncio.run(connection.close())


async def begin_with_a_row(cluster, database):
    connection = await connect(cluster.addresses, database, **cluster.client_options)
    await connection.execute("CREATE TABLE t (a)")
    await connection.execute("INSERT INTO t VALUES (1)")
    return connection


async def count(connection, **options):
    return (await (await connection.execute("SELECT count(*) FROM t", **options)).fetchone())[0]


@pytest.fixture(scope="module")
def secured():
    with LocalCluster(1, secret="hush" * 8) as cluster:
        yield cluster


@pytest.fixture(params=["closed", "stopped", "running"])
def in_other_loop(request, loop_thread):
    """Runs a coroutine in a loop, which is in that state afterwards."""
    with closing(asyncio.new_event_loop()) as loop:
        ways = {"closed": asyncio.run, "stopped": loop.run_until_complete}
        yield ways.get(request.param, loop_thread.run)


def test_transaction_continues_across_event_loops(secured, database, in_other_loop):
    connection = in_other_loop(begin_with_a_row(secured, database))
    for rows in range(2, 30):
        asyncio.run(connection.execute("INSERT INTO t VALUES (zeroblob(100))"))
        assert in_other_loop(count(connection)) == rows
    asyncio.run(connection.commit())
    for run in in_other_loop, asyncio.run:
        assert run(count(connection, consistency="session")) == 29
    in_other_loop(connection.close())


@pytest.mark.parametrize("moves", [True, False])
def test_close_from_another_loop_rolls_back_while_the_first_is_blocked(secured, database, moves):
    async def close_and_write(connection):
        if moves:
            await count(connection)
        await connection.close()
        connection = await begin_with_a_row(secured, database)
        rows = await count(connection)
        await connection.close()
        return rows

    async def block():
        connection = await begin_with_a_row(secured, database)
        with ThreadPoolExecutor() as threads:
            return threads.submit(asyncio.run, close_and_write(connection)).result()

    assert asyncio.run(block()) == 1


def test_rows_are_fetched_in_the_next_loop(secured, database):
    connection = asyncio.run(begin_with_a_row(secured, database))
    cursor = asyncio.run(connection.execute(MANY_ROWS))
    assert [row[0] for row in asyncio.run(cursor.fetchall())] == list(range(1, 3001))
    asyncio.run(connection.close())


def test_second_loop_is_refused_while_the_first_has_a_pending_result(single, database, loop_thread):
    connection = loop_thread.run(begin_with_a_row(single, database))
    cursor = loop_thread.run(connection.execute(MANY_ROWS))
    with pytest.raises(InterfaceError, match="while the event loop"):
        asyncio.run(count(connection))
    assert len(loop_thread.run(cursor.fetchall())) == 3000
    assert asyncio.run(count(connection)) == 1
    asyncio.run(connection.close())


@pytest.mark.parametrize("step", [1, -1])
def test_transaction_lost_between_incompatible_loops_names_the_loop(single, database, step):
    with closing(Watchless()) as watchless, closing(asyncio.new_event_loop()) as plain:
        first, second = [watchless.run_until_complete, plain.run_until_complete][::step]
        connection = first(begin_with_a_row(single, database))
        with pytest.raises(ConnectionLost, match="event loop Watchless"):
            second(count(connection))
        first(asyncio.sleep(0))
        second(connection.rollback())
        second(connection.execute("CREATE TABLE t (a)"))
        second(connection.close())


def test_a_probe_for_another_leader_ends_with_the_answer(single, database, monkeypatch):
    """Else its task could outlive the loop, and `close` would fail."""
    looks = []

    def look(*_):
        looks.append(None)
        yield Sleep(60)

    monkeypatch.setattr(SuccessorSearch, "check", look)
    monkeypatch.setattr(async_io, "SILENCE", 0.01)
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000000)"

    async def ask():
        connection = await connect(single.addresses, database)
        await connection.execute(f"{numbers} SELECT max(i) FROM n")
        for _ in range(10):
            await asyncio.sleep(0)
        tasks = len(asyncio.all_tasks())
        await connection.close()
        return tasks

    assert asyncio.run(ask()) == 1
    assert looks


def test_driver_works_on_a_loop_without_add_reader(single, database):
    async def use():
        async with connect(single.addresses, database) as connection:
            await connection.execute("CREATE TABLE t (a)")
            await connection.executemany("INSERT INTO t VALUES (?)", [(n,) for n in range(500)])
            await connection.commit()
            return await (await connection.execute("SELECT sum(a) FROM t")).fetchone()

    loop = Watchless()
    try:
        assert loop.run_until_complete(use()) == (124750,)
    finally:
        loop.close()


def test_threads_get_their_own_rows_or_an_error(single, database, loop_thread):
    connection = loop_thread.run(begin_with_a_row(single, database))

    async def ask(number):
        while True:
            with suppress(InterfaceError):
                return await (await connection.execute("SELECT ? FROM t", (number,))).fetchone()
            await asyncio.sleep(0.001)

    with ThreadPoolExecutor(4) as threads:
        rows = list(threads.map(lambda number: asyncio.run(ask(number)), range(300)))
    asyncio.run(connection.close())
    assert rows == [(number,) for number in range(300)]


def test_collected_connection_releases_its_lock_after_changing_loops(
    single, database, in_other_loop
):
    asyncio.run(count(connection := in_other_loop(begin_with_a_row(single, database))))
    del connection
    gc.collect()
    connection = asyncio.run(begin_with_a_row(single, database))
    assert asyncio.run(count(connection)) == 1
    asyncio.run(connection.close())
