"""Three machines host a secured cluster under gunicorn. The leader's is restarted again and again.

The application has plain sessions and no retries, and no request fails.

make hosting ARGS=tests/faults/test_deploys.py     # RESTARTS=30, for each way of hosting
"""

from __future__ import annotations

import os
import secrets
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException

import pytest

from dqlite_dbapi import AuthenticationError, Client, connect
from tests.support.deployments import PATIENCE, Deployment
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.hosting, pytest.mark.release]

RESTARTS = int(os.environ.get("RESTARTS", "30"))
VISITORS = 8


class Balancer:
    """Spreads requests over the machines that are in service."""

    def __init__(self, machines):
        self.orders, self.failures = [], []
        self.stopped = threading.Event()
        self._serving = list(machines)
        self._requests = Counter()  #: under way, by machine
        self._lock = threading.Lock()

    def visit(self, number):
        while not self.stopped.is_set():
            with self._lock:
                machine = self._serving[number % len(self._serving)]
                self._requests[machine] += 1
            try:
                self.orders.append(machine.get("/order"))
                machine.get("/count")
            except (AssertionError, OSError, HTTPException) as error:
                self.failures.append(error)
            with self._lock:
                self._requests[machine] -= 1

    @contextmanager
    def without(self, machine):
        with self._lock:
            self._serving.remove(machine)
        wait_until(lambda: not self._requests[machine], PATIENCE)
        yield
        self._serving.append(machine)

    def check_more_orders(self):
        goal = len(self.orders) + 20
        wait_until(lambda: self.failures or len(self.orders) >= goal, PATIENCE)
        assert not self.failures


def boot(machine):
    return machine.start("gunicorn --bind 127.0.0.1:PORT --timeout 90 -w 2 --threads 2 orders:app")


def wait_until_ready(machine):
    def answers():
        with suppress(ConnectionRefusedError):
            return machine.get("/count") >= 0

    wait_until(answers, PATIENCE, 0.1)
    machine.run(f"dqlite-py cluster ready dqlite://{machine.address} --wait 60")


@pytest.mark.timeout(120 + 60 * RESTARTS)
@pytest.mark.parametrize("hosting", ["app", "url"])
def test_rolling_restarts_fail_no_request(tmp_path, capsys, hosting):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    variables = {"HOSTING": hosting, "DQLITE_SECRET_FILE": str(secret)}
    machines = [Deployment(tmp_path / f"machine{number}", **variables) for number in range(3)]
    addresses = [each.address for each in machines]
    with ExitStack() as stack:
        for machine in machines:
            stack.callback(machine.close)
            machine.environment.update(ADDRESS=machine.address, CLUSTER=",".join(addresses))
        masters = {machine: boot(machine) for machine in machines}
        for machine in machines:
            wait_until_ready(machine)
        with pytest.raises(AuthenticationError):
            connect(addresses, "shop")
        client = stack.enter_context(Client(addresses, secret_file=secret))
        balancer = Balancer(machines)
        with ThreadPoolExecutor(VISITORS) as pool:
            visits = pool.map(balancer.visit, range(VISITORS))
            try:
                for _ in range(RESTARTS):
                    balancer.check_more_orders()
                    machine = machines[addresses.index(client.leader())]
                    with balancer.without(machine):
                        masters[machine].terminate()
                        machine.wait_until_gone()
                        masters[machine] = boot(machine)
                        wait_until_ready(machine)
                balancer.check_more_orders()
            finally:
                balancer.stopped.set()
        list(visits)  # raises what a visitor has raised
        assert not balancer.failures
        with closing(connect(addresses, "shop", secret_file=secret)) as connection:
            stored = connection.execute("SELECT id, paid FROM orders ORDER BY id").fetchall()
        assert stored == [(key, 1) for key in sorted(balancer.orders)]
    with capsys.disabled():
        print(f"\nby {hosting}: {RESTARTS} restarts, {2 * len(stored)} requests, none failed")
