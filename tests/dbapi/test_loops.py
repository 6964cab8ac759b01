"""An asyncio connection that outlives its event loop, as with several `asyncio.run`."""

from __future__ import annotations

import asyncio
import threading

import pytest

from dqlite_dbapi import ConnectionLost, InterfaceError
from dqlite_dbapi.aio import connect
from dqlite_dbapi.network import async_io
from dqlite_dbapi.protocol.effects import Sleep
from dqlite_dbapi.protocol.successor import SuccessorSearch
from tests.support.twins import Watchless

pytestmark = pytest.mark.slow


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


def test_a_transaction_ends_with_its_loop(single, database):
    async def begin():
        connection = await connect(single.addresses, database)
        await connection.execute("CREATE TABLE t (a)")
        return connection

    async def go_on(connection):
        with pytest.raises(ConnectionLost):
            await connection.execute("INSERT INTO t VALUES (1)")
        await connection.rollback()
        await connection.execute("CREATE TABLE t (a)")
        await connection.close()

    asyncio.run(go_on(asyncio.run(begin())))


def test_two_loops_at_the_same_time(single, database):
    async def begin():
        return await connect(single.addresses, database)

    other = asyncio.new_event_loop()
    thread = threading.Thread(target=other.run_forever)
    thread.start()
    connection = asyncio.run_coroutine_threadsafe(begin(), other).result(10)
    with pytest.raises(InterfaceError):
        asyncio.run(connection.execute("SELECT 1"))
    asyncio.run_coroutine_threadsafe(connection.close(), other).result(10)
    other.call_soon_threadsafe(other.stop)
    thread.join()
    other.close()


def test_a_look_for_another_leader_ends_with_the_answer(single, database, monkeypatch):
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


def test_a_loop_that_does_not_watch_sockets(single, database):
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
