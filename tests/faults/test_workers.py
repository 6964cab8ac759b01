"""Three machines run `gunicorn -w 4` under load, while workers and releases are replaced.

No acknowledged row is lost, and a request fails only if its own worker was killed.

make hosting ARGS=tests/faults/test_workers.py     # ROUNDS=1 of all faults, SEED=...
"""

from __future__ import annotations

import json
import os
import random
import signal
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPException
from itertools import count

import pytest

from dqlite_dbapi import Client, Role
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.faults.replicas import replicas_agree
from tests.support.deployments import PATIENCE, Deployment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.hosting

ROUNDS = int(os.environ.get("ROUNDS", "1"))
SEED = int(os.environ.get("SEED", str(random.SystemRandom().getrandbits(32))))
WORKERS = 4


class Machine(Deployment):
    """gunicorn with its workers; `killed` are those that got SIGKILL."""

    def __init__(self, folder, hosting):
        super().__init__(folder, HOSTING=hosting)
        self.environment["ADDRESS"] = self.address
        self.killed = set()
        self._weights = count(1)

    def boot(self):
        line = f"gunicorn --bind 127.0.0.1:PORT --timeout 90 -w {WORKERS} elements:app"
        self.master = self.start(line)

    def wait_for_workers(self, gone=frozenset()):
        """Wait until a full set of workers has answered, and those in `gone` have ended."""
        self.workers = set()

        def are_up():
            assert self.master.poll() is None, "gunicorn has ended"
            with suppress(ConnectionRefusedError):
                self.workers |= {self.get("/worker")} - gone
            return len(self.workers) == WORKERS and not gone & self.processes()

        wait_until(are_up, PATIENCE, 0.02, lambda: f"only {self.workers} answer")

    def hang_up(self):
        self.master.send_signal(signal.SIGHUP)
        self.wait_for_workers(gone=self.workers)

    def change_options(self):
        """Reload with another option, so that the member is replaced under the new workers."""
        old = self.members()
        (self.folder / "options.json").write_text(json.dumps({"weight": next(self._weights)}))
        self.hang_up()
        self.wait_for_member(gone=old)

    def kill_member(self):
        (member,) = self.members()
        os.kill(member, signal.SIGKILL)
        self.wait_for_member(gone={member})

    def wait_for_member(self, gone):
        wait_until(lambda: self.members() - gone, PATIENCE, 0.1, "no worker starts a new member")

    def kill_workers(self, pids):
        self.killed |= pids
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not pids & self.processes())
        self.wait_for_workers()

    def deploy(self):
        """Stop the service and its member, and start them again."""
        self.master.terminate()
        self.wait_until_gone()
        self.boot()
        self.wait_for_workers()


class Visitors(Writers):
    """Insert by HTTP requests, which a load balancer spreads over the machines.

    Each visitor stays with one machine, so that not all wait for the same workers to start.
    """

    def __init__(self, machines):
        super().__init__(Target([each.address for each in machines], "shop"))
        self.unanswered = []
        self._serving = list(machines)
        self._requests = Counter()  #: under way, by machine
        self._lock = threading.Lock()

    @contextmanager
    def without(self, machine):
        """Send no requests to a machine, and wait for those that it has."""
        with self._lock:
            self._serving.remove(machine)
        wait_until(lambda: not self._requests[machine], PATIENCE)
        yield
        self._serving.append(machine)

    def make_client(self):
        return None

    def step(self, process, client, chance):
        row = (process, self.next_number(process))
        with self._lock:
            machine = self._serving[process % len(self._serving)]
            self._requests[machine] += 1
        if not self.attempt(process, "add", list(row), lambda: machine.get("/{}/{}".format(*row))):
            self.unanswered.append((machine, row))
        with self._lock:
            self._requests[machine] -= 1

    def is_excused(self, error):
        """A broken connection is judged by `check_unanswered`; an error page is never excused."""
        return isinstance(error, ConnectionError | HTTPException)

    def check_unanswered(self, machine):
        """Each killed worker may have taken one request with it."""
        rows = [row for each, row in self.unanswered if each is machine]
        begun = (map(int, line.split()) for line in machine.read("begun").splitlines())
        workers = {(process, number): pid for process, number, pid in begun}
        assert {workers[row] for row in rows if row in workers} <= machine.killed
        assert len(rows) <= len(machine.killed)


def leading(machines):
    with Client([each.address for each in machines]) as client:
        address = client.leader()
    return next(each for each in machines if each.address == address)


def wait_for_voters(machines):
    with Client([each.address for each in machines]) as client:
        wait_until(lambda: [m.role for m in client.cluster()] == [Role.VOTER] * 3, PATIENCE, 0.2)


def faults(machines, visitors, chance):
    """Cause each fault once on each machine; yields before each."""
    for machine in chance.sample(machines, 3):
        yield
        machine.hang_up()
    for machine in chance.sample(machines, 3):
        yield
        machine.kill_workers(set(chance.sample(sorted(machine.workers), chance.randint(1, 3))))
    yield
    machine = leading(machines)
    machine.kill_workers(machine.workers)  # the leader has no process left that uses it
    yield
    leading(machines).kill_member()
    for machine in chance.sample(machines, 3):
        wait_for_voters(machines)
        yield
        machine.change_options()
    for machine in chance.sample(machines, 3):
        wait_for_voters(machines)
        yield
        with visitors.without(machine):
            machine.deploy()


@pytest.mark.timeout(600 * ROUNDS)
@pytest.mark.parametrize("hosting", ["app", "url"])
def test_replacing_and_killing_web_workers_under_load_loses_no_write(tmp_path, capsys, hosting):
    with ExitStack() as stack:
        machines = [Machine(tmp_path / f"machine{number}", hosting) for number in range(3)]
        addresses = [each.address for each in machines]
        for machine in machines:
            stack.callback(machine.close)
            machine.environment["CLUSTER"] = ",".join(addresses)
            machine.boot()
        for machine in machines:
            machine.wait_for_workers()
        chance, moments = random.Random(SEED), []
        with Visitors(machines) as visitors:
            for _ in range(ROUNDS):
                for _ in faults(machines, visitors, chance):
                    visitors.wait_for_more(200)
                    moments.append(time.monotonic())
            visitors.wait_for_more(200)
        killed, failed = sum(len(each.killed) for each in machines), len(visitors.unanswered)
        title = f"by {hosting}, SEED={SEED}, {killed} workers killed, {failed} requests unanswered"
        with capsys.disabled():
            visitors.verify(title, moments)
        assert replicas_agree(addresses, "shop")
        for machine in machines:
            visitors.check_unanswered(machine)
            assert "Traceback" not in machine.read("log")
            machine.master.terminate()
        for machine in machines:
            machine.wait_until_gone()
