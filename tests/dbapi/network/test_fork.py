"""A forked child never uses its parent's sockets, and the parent does not notice it."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import ConnectionLost, Error
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol.effects import Open
from tests.support.fakeserver import FakeServer
from tests.support.programs import run_program
from tests.support.statements import wait_until_running

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:This process .* use of fork:DeprecationWarning"),
]


@pytest.fixture
def driver_connect():
    return dqlite_dbapi.connect


def in_child(action):
    """Run `action` in a forked child; what it returns, or the error it raised."""
    receiving, sending = multiprocessing.Pipe(duplex=False)
    pid = os.fork()
    if pid == 0:
        signal.alarm(20)
        try:
            sending.send(action())
        except Exception as error:
            sending.send(error)
        finally:
            os._exit(0)
    sending.close()
    with receiving:
        result = receiving.recv()
    os.waitpid(pid, 0)
    return result


def test_a_child_uses_a_socket_of_its_own(connection, table):
    connection.execute("INSERT INTO t (value) VALUES ('of the parent')")
    connection.commit()
    seen = in_child(lambda: connection.execute("SELECT count(*) FROM t").fetchone())
    assert seen == (4,)
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (4,)


def test_child_can_use_a_connection_that_another_thread_was_using(connection, table):
    slow = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"
    with ThreadPoolExecutor() as pool:
        call = pool.submit(connection.execute, slow)
        wait_until_running(connection)
        assert in_child(lambda: connection.execute("SELECT count(*) FROM t").fetchone()) == (3,)
        connection.cancel()
        assert isinstance(call.exception(), Error)


def test_a_transaction_stays_with_the_parent(connection, table):
    connection.execute("INSERT INTO t (value) VALUES ('of the parent')")
    assert isinstance(in_child(connection.commit), ConnectionLost)
    assert in_child(connection.close) is None
    connection.commit()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (4,)


def test_a_child_that_ends_leaves_half_read_results_alone(connection):
    count = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 20000) "
    cursor = connection.execute(count + "SELECT n FROM c")
    assert isinstance(in_child(lambda: len(cursor.fetchall())), (Error, int))
    assert len(cursor.fetchall()) == 20_000


def test_child_forked_during_a_request_cannot_use_the_socket():
    def forking():
        yield Open(server.address, 5.0)
        pid = os.fork()
        if pid == 0:
            try:
                yield b"from the child"
            except ConnectionLost:
                os._exit(7)
            os._exit(1)
        status = os.waitpid(pid, 0)[1]
        return os.waitstatus_to_exitcode(status), (yield b"from the parent")

    echo = FakeServer(lambda peer: peer.sendall(peer.recv(100)) or peer.recv(1))
    with echo as server, closing(SyncIO(parse("m:1"))) as runner:
        assert runner.run(forking()) == (7, b"from the parent")


def test_a_program_that_is_started_inherits_no_socket(connection):
    command = ["ls", "-l", "/proc/self/fd"]
    done = subprocess.run(command, capture_output=True, text=True, check=True, close_fds=False)
    assert done.stdout.count("socket:") == 0
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_async_connection_reconnects_in_the_child_without_the_transaction(single, database):
    async def count(connection):
        return await (await connection.execute("SELECT count(*) FROM t")).fetchone()

    async def main():
        connection = await dqlite_dbapi.aio.connect(single.addresses, database)
        await connection.execute("CREATE TABLE t (a)")
        await connection.commit()
        await connection.execute("INSERT INTO t VALUES (1)")
        lost = in_child(lambda: asyncio.run(connection.commit()))
        await connection.commit()
        own = in_child(lambda: asyncio.run(count(connection)))
        seen = await count(connection)
        await connection.close()
        return lost, own, seen

    lost, own, seen = asyncio.run(main())
    assert isinstance(lost, ConnectionLost)
    assert own == seen == (1,)


#: A fork in C, as uWSGI makes it, runs no handler of `os.register_at_fork`.
FORKING_IN_C = """
import asyncio, ctypes, inspect, os, sys
import dqlite_dbapi, dqlite_dbapi.aio

async def settled(result):
    return await result if inspect.isawaitable(result) else result

async def connect():
    return await settled(DRIVER.connect(sys.argv[1], sys.argv[2]))

async def commit():
    try:
        await settled(inherited.commit())
    except dqlite_dbapi.ConnectionLost:
        return
    raise AssertionError("the child has committed its parent's transaction")

async def close():
    await settled(inherited.close())

async def use_a_new_connection():
    own = await connect()
    await settled(own.execute("BEGIN"))
    await commit()
    await settled(own.commit())

loop = asyncio.new_event_loop()
inherited = loop.run_until_complete(connect())
loop.run_until_complete(settled(inherited.execute("CREATE TABLE t (a)")))
for action in (commit, close, use_a_new_connection):
    child = ctypes.PyDLL(None).fork()
    if child == 0:
        asyncio.run(action())
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, action
loop.run_until_complete(settled(inherited.commit()))
loop.run_until_complete(close())
loop.close()
"""


@pytest.mark.parametrize("module", ["dqlite_dbapi", "dqlite_dbapi.aio"])
def test_fork_from_c_code_is_detected(single, database, module):
    run_program(FORKING_IN_C.replace("DRIVER", module), single, database)
