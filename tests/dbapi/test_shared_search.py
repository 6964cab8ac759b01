"""Connections of one process wait for each other's search, on secured members; both drivers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import Client
from dqlite_dbapi.core import leader_session
from dqlite_dbapi.network.async_io import AsyncIO
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.protocol import login
from dqlite_dbapi.protocol.leader import connect_queue, search
from dqlite_dbapi.protocol.session import Session
from dqlite_node import LocalCluster
from tests.support.logins import NEW
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PASSWORD = "the password of the user web"


@pytest.fixture(scope="module")
def pair():
    """Two voters: without either one, the other knows no leader."""
    with LocalCluster(2, secret=NEW, network_latency_ms=30) as cluster:
        with Client(cluster.addresses, secret=NEW, timeout=60) as client:
            client.add_user("web", PASSWORD)
        yield cluster


@pytest.fixture
def options(pair, monkeypatch):
    """Those of `connect`. No attempt times out when the machine stalls, and no lease expires."""
    monkeypatch.setattr(connect_queue, "GRACE", 600)
    monkeypatch.setattr(search, "FIRST_TIMEOUT", 60)
    monkeypatch.setattr(search, "RACE_TIMEOUT", 60)
    limits = {"connect_timeout": 60, "timeout": 60}
    return {"target": pair.addresses, "user": "web", "password": PASSWORD, **limits}


def record(monkeypatch, owner, name):
    """Return a list that gets the arguments of each call."""
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *a, **k: calls.append(a) or function(*a, **k))
    return calls


def test_waiting_connections_do_not_log_in(pair, options, driver_connect, monkeypatch):
    # Until the first has heard that there is no leader, a busy machine would let more of them in.
    monkeypatch.setattr(connect_queue, "MAX_WINDOW", connect_queue.INITIAL_WINDOW)
    with ExitStack() as stack, ThreadPoolExecutor(16) as threads:
        opened = [stack.enter_context(closing(driver_connect(**options))) for _ in range(16)]
        for db in opened:
            db.execute("PRAGMA cache_size = 123")
        pair.kill(0)
        pair.kill(1)
        pair.restart(0)
        logins = record(monkeypatch, login, "log_in")
        questions = record(monkeypatch, Session, "open")
        rows = threads.map(lambda db: db.execute("PRAGMA cache_size").fetchall(), opened)
        try:
            wait_until(lambda: len(questions) > len(logins) + 5)
            assert len(logins) < len(opened)
        finally:
            pair.heal(60)
        assert list(rows) == [[(123,)]] * 16


def test_password_functions_run_side_by_side(options, monkeypatch):
    monkeypatch.setattr(connect_queue, "INITIAL_WINDOW", 1)
    called, all_called = [], threading.Event()

    def password():
        called.append(None)
        if len(called) >= 8:
            all_called.set()
        return PASSWORD if all_called.wait(30) else ""

    def read(_):
        with closing(dqlite_dbapi.connect(**options | {"password": password})) as db:
            return db.execute("SELECT 1").fetchone()

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(read, range(8))) == [(1,)] * 8


def test_a_password_function_may_outlast_the_time_limit(options, driver_connect, monkeypatch):
    skipped = {"seconds": 0}
    clock = {"monotonic": lambda: time.monotonic() + skipped["seconds"]}
    monkeypatch.setattr(leader_session, "time", SimpleNamespace(**vars(time) | clock))
    monkeypatch.setattr(leader_session, "FIRST_TIMEOUT", 60)
    searches = record(monkeypatch, search.LeaderSearch, "find")

    def prompt():
        skipped["seconds"] = 1000
        return PASSWORD

    driver_connect(**options | {"password": prompt}).close()
    _, deadline, _ = searches[-1]
    assert deadline > time.monotonic() + 1000


def test_connecting_tasks_block_no_other_connect_even_when_cancelled(options):
    async def connect():
        await (await dqlite_dbapi.aio.connect(**options)).close()

    async def main():
        *first, last = [asyncio.create_task(connect()) for _ in range(8)]
        await asyncio.sleep(0)
        dqlite_dbapi.connect(**options).close()
        for task in first:
            task.cancel()
        await last
        return [task.cancelled() for task in first]

    assert asyncio.run(main()) == [True] * 7


PROGRAM = """
import sys
if sys.argv[1] == "gevent":
    from gevent import monkey
    monkey.patch_all()
import os, threading, time
import dqlite_dbapi
from dqlite_dbapi.network import dialing
from dqlite_dbapi.protocol.leader import connect_queue

connect_queue.GRACE = 600
dial, dialled, rows, may_dial = dialing.connect, [], [], threading.Event()

def read():
    rows.extend(dqlite_dbapi.connect(**{options!r}).execute("SELECT 1"))

def interrupt(*_):
    raise KeyboardInterrupt

def hang(*arguments):
    dialled.append(None)
    may_dial.wait()
    return dial(*arguments)

dialing.connect = interrupt
try:
    read()
except KeyboardInterrupt as error:
    kept = error
dialing.connect = hang
threads = [threading.Thread(target=read, daemon=True) for _ in range(8)]
for each in threads:
    each.start()
while not dialled or sum(len(each.tickets) for each in connect_queue._queues.values()) < 8:
    time.sleep(0.01)
print(len(dialled), flush=True)
if sys.argv[1] == "fork":
    if not os.fork():
        dialing.connect = dial
        read()
        os._exit(0)
    assert os.wait()[1] == 0
may_dial.set()
for each in threads:
    each.join()
print(len(rows))
"""


@pytest.mark.parametrize("kind", ["fork", pytest.param("gevent", marks=pytest.mark.programs)])
def test_shared_search_survives_ctrl_c_and_fork(options, kind):
    line = [sys.executable, "-c", PROGRAM.format(options=options), kind]
    done = subprocess.run(line, capture_output=True, text=True, timeout=90, check=False)
    assert done.stdout.split() == ["1", "8"], done.stderr


@pytest.mark.parametrize("way", ["threads", "tasks"])
def test_logins_delayed_by_the_client_do_not_block_others(options, way, monkeypatch):
    """Each login pauses after the handshake, as in a busy program, until all have got that far."""
    count, paused = 20, []
    dqlite_dbapi.connect(**options).close()
    handshake, shake_hands_in_loop = SyncIO._handshake, AsyncIO._handshake

    def pause(*arguments):
        paused.append(certificate := handshake(*arguments))
        wait_until(lambda: len(paused) >= count)
        return certificate

    async def pause_in_loop(*arguments):
        paused.append(certificate := await shake_hands_in_loop(*arguments))
        await asyncio.to_thread(wait_until, lambda: len(paused) >= count)
        return certificate

    async def connect():
        if way == "tasks":
            await (await dqlite_dbapi.aio.connect(**options)).close()
        else:
            (await asyncio.to_thread(dqlite_dbapi.connect, **options)).close()

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(count))
        await asyncio.gather(*(connect() for _ in range(count)))

    monkeypatch.setattr(SyncIO, "_handshake", pause)
    monkeypatch.setattr(AsyncIO, "_handshake", pause_in_loop)
    asyncio.run(main())
    assert len(paused) >= count


def test_login_concurrency_does_not_grow_while_the_leader_is_frozen(
    pair, options, driver_connect, monkeypatch
):
    driver_connect(**options).close()
    leader = pair.leader_index(60)
    checks = record(monkeypatch, connect_queue.Ticket, "_widen_if_answered")
    with ThreadPoolExecutor(12) as threads:
        pair.pause(leader)
        try:
            opened = threads.map(lambda _: driver_connect(**options), range(12))
            wait_until(lambda: len(checks) > 10)
            assert checks[-1][0].queue.window == connect_queue.INITIAL_WINDOW
        finally:
            pair.heal(60)
            for each in opened:
                each.close()
