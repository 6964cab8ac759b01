"""`async with connection.execute(...) as cursor`, as programs for aiosqlite write it."""

from __future__ import annotations

import asyncio

import pytest

from dqlite_dbapi import IntegrityError, ProgrammingError
from dqlite_dbapi.aio import connect


def test_async_with_on_a_statement_closes_its_cursor(single, database):
    async def use():
        async with connect(single.addresses, database) as connection:
            async with connection.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY)"):
                pass
            async with connection.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)]) as cursor:
                assert cursor.rowcount == 2
            async with connection.execute("SELECT id FROM t ORDER BY id") as cursor:
                assert [row async for row in cursor] == [(1,), (2,)]
            with pytest.raises(ProgrammingError):
                await cursor.fetchone()
            with pytest.raises(IntegrityError):
                async with connection.execute("INSERT INTO t VALUES (1)"):
                    pytest.fail("the statement should have failed")

    asyncio.run(use())


async def select_and_close(connection):
    async with connection.execute("SELECT 1") as cursor:
        rows = await cursor.fetchall()
    await connection.close()
    return rows


def test_connect_works_wherever_a_coroutine_does(single, database):
    async def as_task():
        task = asyncio.create_task(connect(single.addresses, database))
        return await select_and_close(await task)

    assert asyncio.run(as_task()) == [(1,)]
    connection = asyncio.run(connect(single.addresses, database))
    assert asyncio.run(select_and_close(connection)) == [(1,)]


def test_connect_may_be_awaited_again_or_never(single, database):
    async def use():
        connecting = connect(single.addresses, database)
        cancelled = asyncio.create_task(connecting)
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        return await select_and_close(await connecting)

    connect(single.addresses, database)  # a coroutine would warn, and warnings are errors
    assert asyncio.run(use()) == [(1,)]


def test_a_statement_runs_as_a_task(single, database):
    async def use():
        async with connect(single.addresses, database) as connection:
            task = asyncio.create_task(connection.execute("SELECT 1"))
            assert await (await task).fetchall() == [(1,)]

    asyncio.run(use())
