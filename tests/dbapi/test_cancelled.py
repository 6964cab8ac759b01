"""asyncio tasks that are cancelled, or whose connection is closed, while they wait."""

from __future__ import annotations

import asyncio
import functools
import itertools
import time
from contextlib import suppress

import pytest

from dqlite_dbapi import Error, Interrupted
from dqlite_dbapi.aio import connect

pytestmark = pytest.mark.slow

NUMBERS = (
    "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
    " SELECT i + ? FROM n"
)


def in_a_loop(test):
    """Run an asynchronous test."""

    @functools.wraps(test)
    def run(*args, **fixtures):
        asyncio.run(test(*args, **fixtures))

    return run


@pytest.mark.parametrize("at", [0, 10_000, 45_000])
@in_a_loop
async def test_cancel_ends_a_call_of_many_requests(single, database, at):
    async with connect(single.addresses, database, autocommit=True) as connection:
        await connection.execute("CREATE TABLE item (a)")

        def rows():
            for number in itertools.count():
                if number == at:
                    asyncio.get_running_loop().call_soon(connection.cancel)
                yield (number,)

        await connection.execute("BEGIN")
        with pytest.raises(Interrupted):
            await connection.executemany("INSERT INTO item VALUES (?)", rows())
        await connection.rollback()
        assert await (await connection.execute("SELECT count(*) FROM item")).fetchall() == [(0,)]


@in_a_loop
async def test_cancelled_cursor_takes_no_rows_from_the_next_query(single, database):
    async with connect(single.addresses, database) as connection:
        first = await connection.execute(NUMBERS, (300_000, 0))
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(first.fetchall(), 0.01)
        second = await connection.execute(NUMBERS, (100_000, 1_000_000))
        with pytest.raises(Error):
            await first.fetchall()
        await first.close()
        assert len(await second.fetchall()) == 100_000


@in_a_loop
async def test_a_cancelled_commit_may_have_been_applied(single, database):
    async with connect(single.addresses, database) as connection:
        await connection.execute("CREATE TABLE t (a)")
        await connection.commit()
        await connection.execute("INSERT INTO t VALUES (1)")
        committing = asyncio.ensure_future(connection.commit())
        await asyncio.sleep(0)
        committing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await committing
        with pytest.raises(Error) as caught:
            await connection.execute("INSERT INTO t VALUES (1)")
        assert caught.value.is_ambiguous
        assert not caught.value.is_retryable
        await connection.rollback()


@in_a_loop
async def test_a_cancelled_block_leaves_the_connection_usable(single, database):
    async with connect(single.addresses, database) as connection:

        async def insert():
            async with connection:
                await connection.execute("CREATE TABLE IF NOT EXISTS t (a)")

        cancelled = 0
        while cancelled < 20:  # on a busy machine, all answers may be there before it waits
            try:
                await asyncio.wait_for(insert(), 0.0001)
            except TimeoutError:
                cancelled += 1
            await connection.execute("SELECT 1")


@in_a_loop
async def test_closing_aborts_a_running_write(single, database):
    async with connect(single.addresses, database, autocommit=True) as other:
        await other.execute("CREATE TABLE t (a)")
        connection = await connect(single.addresses, database)
        writing = asyncio.ensure_future(connection.execute(f"INSERT INTO t {NUMBERS}", (10**12, 0)))
        await asyncio.sleep(0.1)
        begun = time.monotonic()
        await connection.close()
        with pytest.raises(Error):
            await writing
        await other.execute("INSERT INTO t VALUES (1)")
        assert time.monotonic() - begun < 20  # the time limit is 30 s
        assert await (await other.execute("SELECT a FROM t")).fetchall() == [(1,)]


@in_a_loop
async def test_connection_works_after_cancelled_linearizable_reads(single, database):
    options = {"autocommit": True, "consistency": "linearizable"}
    async with connect(single.addresses, database, **options) as connection:
        for number in range(30):
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(connection.execute("SELECT 1"), 1e-4 * number)
            await connection.execute("SELECT 1")


@in_a_loop
async def test_garbage_collected_connection_releases_the_write_lock(single, database):
    async with connect(single.addresses, database, autocommit=True) as other:
        await other.execute("CREATE TABLE t (a)")
        forgotten = await connect(single.addresses, database)
        await forgotten.execute("INSERT INTO t VALUES (1)")
        del forgotten
        await other.execute("INSERT INTO t VALUES (2)")
        assert await (await other.execute("SELECT a FROM t")).fetchall() == [(2,)]
