"""A call's time limit holds over its retries, and an answer that has come beats it."""

from __future__ import annotations

import json
import os
import select
import signal
import struct
import subprocess
import sys
import time
from contextlib import closing
from itertools import count
from queue import SimpleQueue

import pytest

from dqlite_dbapi import Timeout
from tests.support.fakeserver import FakeServer
from tests.support.flows import ScriptedCluster, message, text

pytestmark = pytest.mark.slow

ROW = struct.pack("<Q", 1) + text("a") + b"\1".ljust(8, b"\0") + struct.pack("<Q", 7) + b"\xff" * 8
LIMIT = 1.0
CLIENT = f"""
import asyncio, json, sys, dqlite_dbapi, dqlite_dbapi.aio
driver, address, options = sys.argv[1:]
options = dict(json.loads(options), timeout={LIMIT})

async def ask():
    async with dqlite_dbapi.aio.connect(address, "a", **options) as connection:
        return await (await connection.execute("SELECT a")).fetchall()

if driver == "aio":
    print(asyncio.run(ask()))
else:
    print(dqlite_dbapi.connect(address, "a", **options).execute("SELECT a").fetchall())
"""


def greet(peer):
    """Answer as a leader, and wait for the first statement."""
    peer.sendall(ScriptedCluster({"m:1": "m:1"}).answers("m:1", peer.recv(65536)))
    if not peer.recv(65536):
        raise ConnectionResetError  # the driver has found the greeting too slow, and connects again


@pytest.mark.parametrize("driver", ["sync", "aio"])
def test_answer_received_while_suspended_does_not_time_out(driver, transport):
    programs = SimpleQueue()

    def answer(peer):
        greet(peer)
        program = programs.get()
        program.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, program.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        over = time.monotonic() + LIMIT
        peer.sendall(message(7, ROW))
        select.select([], [], [], over - time.monotonic())  # until the limit has passed
        program.send_signal(signal.SIGCONT)
        peer.recv(1)

    with FakeServer(answer, transport.context) as server:
        options = json.dumps(transport.options, default=str)
        command = [sys.executable, "-c", CLIENT, driver, server.address, options]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
            programs.put(program)
            assert program.communicate()[0] == "[(7,)]\n"


def test_retried_read_gets_only_the_remaining_timeout(driver_connect, database):
    numbers = count()

    def answer(peer):
        greet(peer)
        is_first = next(numbers) == 0
        select.select([peer], [], [], 0.3 if is_first else 60)

    with (
        FakeServer(answer) as server,
        closing(driver_connect(server.address, database, timeout=2.9)) as connection,
        pytest.raises(Timeout, match=r"no answer within ([01](\.\d+)?|2(\.[0-6]\d*)?) s"),
    ):
        connection.execute("SELECT a")
