"""Causes each fault at each request of a program, and at each answer."""

import asyncio
import random
import signal
import struct
import threading
import time
from contextlib import suppress
from functools import partial

import dqlite_dbapi
from dqlite_dbapi.errors import STATEMENT_ENDED
from dqlite_dbapi.wire.constants import Request
from tests.faults.transactions.program import Program


class SoftTimeLimit(Exception):
    """What a signal handler raises in a worker, as in Celery."""


SIGNALS = {"ctrl-c": KeyboardInterrupt, "soft limit": SoftTimeLimit, "alarm": TimeoutError}
#: The program goes on after `wait_for`. A `scope` also cancels each later wait, as in anyio.
CANCELLATIONS = ("task", "wait_for", "scope")
ONLY_AT_REQUEST = ("ended", "busy", "conflict", "alarm")
_ENDED = struct.pack("<IBBHQ8s", 2, 0, 0, 0, STATEMENT_ENDED, b"ended")
_BEGIN_FLAG = 128
_MAX_SLOW_RUNS = 20  # of a program that waits for `statement_timeout` each time


class _Run:
    """One run of a program. Its faults are caused from the threads of the proxy."""

    def __init__(self, program):
        self._program = program
        self._member = program.member
        self._loop = asyncio.get_running_loop()
        self._threads = []
        self._is_over = threading.Event()
        self._writer_lock = threading.Lock()

    async def with_faults(self, faults):
        """Return the number of requests, and what is wrong. `faults`: names, keyed as in Proxy."""
        program, proxy = self._program, self._member.proxy
        goes_on = "wait_for" in faults.values()
        program.catches = (Exception, asyncio.CancelledError) if goes_on else (Exception,)

        async with program.connected():
            signal.signal(signal.SIGUSR1, self._on_signal)
            proxy.requests = 0
            proxy.faults = {place: partial(self._cause, name) for place, name in faults.items()}
            self._task = asyncio.ensure_future(self._run_program())
            outcome = await self._task

            requests = proxy.requests
            for thread in self._threads:
                thread.join()
            return requests, await program.check(outcome)

    async def _run_program(self):
        outcome = await self._program.run()
        self._member.proxy.faults = {}
        self._is_over.set()
        return outcome

    def _cause(self, name, client, data):
        if name == "drop":
            raise ConnectionResetError
        if name == "ended":  # as if a cancel had reached the member just before this statement
            is_plain = data[4] in (Request.EXEC_SQL, Request.QUERY_SQL) and data[5] < _BEGIN_FLAG
            if is_plain:
                client.sendall(_ENDED)
            return is_plain

        if name in SIGNALS:
            self._exception = SIGNALS[name]
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        elif name in CANCELLATIONS:
            self._loop.call_soon_threadsafe(self._cancel_task, name)
        elif name == "cancel" and self._program.is_async:
            self._loop.call_soon_threadsafe(self._cancel_call)
        else:
            target = self._cancel_call if name == "cancel" else partial(self._write, name)
            thread = threading.Thread(target=target)
            thread.start()
            self._threads.append(thread)
        time.sleep(0.006)  # which lets the fault arrive first; either order must be right
        return False

    def _on_signal(self, _, frame):
        while frame is not None:
            if frame.f_code is Program._in_style.__code__ and not self._is_over.is_set():
                raise self._exception
            frame = frame.f_back

    def _cancel_task(self, name):
        if self._task.cancel() and name == "scope":
            self._loop.call_soon(self._cancel_task, name)

    def _cancel_call(self):
        if self._program.driver is not None and not self._is_over.is_set():
            self._program.driver.cancel()

    def _write(self, name):
        watcher = self._member.watcher
        with self._writer_lock, suppress(dqlite_dbapi.Error), watcher.transaction():
            watcher.execute("INSERT INTO t VALUES (0, 0)")
            watcher.execute("DELETE FROM t WHERE id = 0")
            self._is_over.wait(0.08 if name == "busy" else 0)


async def fail_each_request(member, seed, *, second_fault=False, sample=None):
    """Return what goes wrong in the program of a seed.

    `second_fault`: another one follows within three requests, which is during the cleanup.
    `sample`: how many of all combinations to try.
    """
    rng = random.Random(seed)
    program = Program(member, seed)
    program.options["busy_timeout"] = 0.05
    requests, wrong = await _Run(program).with_faults({})

    names = ["drop", "cancel", "busy", "conflict"]
    names += CANCELLATIONS if program.is_async else SIGNALS
    names += [] if member.login else ["ended"]  # the proxy cannot answer inside TLS
    plans = [
        {(number, is_answer): name}
        for name in names
        for number in range(1, requests + 1)
        for is_answer in ((False,) if name in ONLY_AT_REQUEST else (False, True))
    ]
    if any("slow" in name for name, _ in program.steps):
        sample = sample or _MAX_SLOW_RUNS
    plans = rng.sample(plans, min(len(plans), sample or len(plans)))
    print(f"{len(plans)} runs of {program}")

    for faults in plans:
        if second_fault:
            ((number, _),) = faults
            faults[number + rng.randint(1, 3), False] = rng.choice(names)
        _, found = await _Run(program).with_faults(faults)
        wrong += [f"{faults}: {each}" for each in found]
    return wrong
