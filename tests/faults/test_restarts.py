"""Machines restart one after the other, in a loop, under writers: each is ready soon, none leaves.

make faults ARGS="tests/faults/test_restarts.py"     # RESTARTS=20 in each of both tests
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from dqlite_dbapi import Client, Error, Role
from dqlite_node.local_cluster import reserve_port
from tests.faults.matrix.history import figures
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.faults.replicas import replicas_agree
from tests.support.manager import Manager

RESTARTS = int(os.environ.get("RESTARTS", "20"))
WRITERS = 3


class MemberWatch:
    """Counts the looks at which the cluster had fewer than three members, or voters."""

    def __init__(self, addresses):
        self.absent = self.without_vote = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._look, args=(addresses,))

    def _look(self, addresses):
        with Client(addresses) as client:
            while not self._stop.wait(0.05):
                try:
                    members = client.cluster()
                except Error:
                    continue
                self.absent += len(members) < len(addresses)
                voters = [member for member in members if member.role == Role.VOTER]
                self.without_vote += len(voters) < len(addresses)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()


def keep_busy(stack):
    """Start a process for each processor that only works; `stack` ends them."""
    for _ in os.sched_getaffinity(0):
        worker = subprocess.Popen([sys.executable, "-c", "while True: pass"])
        stack.callback(worker.wait)
        stack.callback(worker.kill)


def start(service, address, *arguments):
    """Start a service, and return the seconds until its member is ready."""
    began = time.monotonic()
    service.start(address, *arguments)
    while True:
        with suppress(TimeoutError):
            service.wait_for("STATUS=member")
            return time.monotonic() - began


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("load", ["idle", "busy"])
def test_repeated_service_restarts_lose_no_write_and_no_member(load, tmp_path, database):
    with ExitStack() as stack:
        ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(3)]
        addresses = [f"127.0.0.1:{port}" for port in ports]
        services = [Manager(tmp_path, number) for number in range(3)]
        for service in services:
            stack.callback(service.close)
        with ThreadPoolExecutor(3) as pool:
            listed = ["--cluster", ",".join(addresses)]
            list(
                pool.map(lambda each: start(*each, *listed), zip(services, addresses, strict=True))
            )
        if load == "busy":
            keep_busy(stack)
        writers = Writers(Target(addresses, database), clients=WRITERS)
        until_ready, moments = [], []
        with writers, MemberWatch(addresses) as watch:
            for number in range(RESTARTS):
                service, address = services[number % 3], addresses[number % 3]
                writers.wait_for_more(10)
                moments.append(time.monotonic())
                assert service.stop() == 0
                until_ready.append(start(service, address))
            writers.wait_for_more(10)
        writers.verify(f"{RESTARTS} restarts, {load} processors", moments)
        print(
            f"  time until ready: {figures(until_ready)}; looks without a member:"
            f" {watch.absent}, without a vote: {watch.without_vote}"
        )
        assert not watch.absent
        assert replicas_agree(addresses, database)
