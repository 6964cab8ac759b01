"""examples/fastapi as three machines on loopback, of which one dies while clients write."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from dqlite_dbapi import Client, Role
from tests.support.components import need
from tests.support.deployments import PATIENCE, Deployment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.programs

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "fastapi"
BOOK = {"title": "Faust", "author": "Goethe"}
WRITERS = 4
WORKERS = 2


class Instance(Deployment):
    """One machine: the service with its workers, and the member that they share."""

    def __init__(self, folder):
        super().__init__(folder, EXAMPLE, DATA_DIR="data")
        self.environment["ADDRESS"] = self.address
        self.url = f"http://127.0.0.1:{self.port}"

    def boot(self):
        (self.folder / "log").write_text("")
        options = f"--workers {WORKERS} --timeout-worker-healthcheck 90 --no-access-log"
        self.start(f"uvicorn service:app --port PORT {options}")

    def wait_for_workers(self):
        wait_until(lambda: self.read("log").count("startup complete") == WORKERS, PATIENCE, 0.1)
        assert len(self.members()) == 1


class Clients:
    """Threads that add books through whichever instance they like, until the block ends."""

    def __init__(self, http, living):
        self.statuses = Counter()
        self.added = []
        self.broken = []
        self._http = http
        self._living = living
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(n,)) for n in range(WRITERS)]

    def _run(self, writer):
        number = 0
        fresh = self._http.Limits(max_keepalive_connections=0)  # servers close idle ones
        with self._http.Client(timeout=60, limits=fresh) as client:
            while not self._stop.wait(0.05):  # leaves time for a machine that boots
                isbn = f"{writer}-{number:05}"
                if self._add(client, isbn):
                    self.added.append(isbn)
                    number += 1

    def _add(self, client, isbn):
        """Ask one instance; False if its machine died on us, so that another must be asked."""
        instance = random.choice(self._living)
        try:
            status = client.put(f"{instance.url}/books/{isbn}", json=BOOK).status_code
        except self._http.TransportError as error:
            if instance in self._living:
                self.broken.append((instance.url, error))
            return False
        self.statuses[status] += 1
        return status == 204

    def more(self, count, seconds=60):
        """Wait until so many more books are there."""
        goal = len(self.added) + count
        wait_until(lambda: len(self.added) >= goal, seconds, 0.05, failure=self.statuses)

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join()


@pytest.fixture
def http():
    need("uvicorn", "'uvicorn>=0.34'")
    return need("httpx2", "'httpx2>=2.14'")


@pytest.fixture
def instances(http, tmp_path):
    with ExitStack() as stack:
        three = [Instance(tmp_path / f"machine{number}") for number in range(3)]
        for instance in three:
            stack.callback(instance.close)
            instance.environment["CLUSTER"] = ",".join(each.address for each in three)
            instance.boot()
        for instance in three:
            wait_for_roles(http, instance, three)
        yield three


def wait_for_roles(http, instance, members, seconds=60):
    """Wait until an instance answers, and sees each member as a voter."""
    instance.wait_for_workers()
    expected = {each.address: "voter" for each in members}
    deadline = time.monotonic() + seconds
    while True:
        with suppress(http.TransportError):
            if (seen := http.get(f"{instance.url}/members").json()) == expected:
                return
            assert time.monotonic() < deadline, seen
        assert time.monotonic() < deadline, "no answer"
        time.sleep(0.1)


def leader(instances):
    with Client([each.address for each in instances]) as client:
        address = client.leader()
    return next(each for each in instances if each.address == address)


@pytest.mark.release
@pytest.mark.timeout(300)
def test_example_app_loses_no_write_when_leaders_die_and_one_returns(http, instances):
    living = list(instances)
    with Clients(http, living) as clients:
        clients.more(5 * WRITERS)
        lost = leader(instances)
        living.remove(lost)
        lost.kill()
        clients.more(5 * WRITERS)
        lost.boot()
        wait_for_roles(http, lost, instances)
        living.append(lost)
        clients.more(5 * WRITERS)
        second = leader(instances)
        living.remove(second)
        second.kill()
        clients.more(5 * WRITERS)
    assert set(clients.statuses) == {204}
    assert clients.broken == []
    get = partial(http.get, timeout=PATIENCE)
    for instance in living:
        assert get(f"{instance.url}/books").json() == sorted(clients.added)
        assert get(f"{instance.url}/books/{clients.added[-1]}").json() == BOOK
        assert get(f"{instance.url}/books/none").status_code == 404
    with Client([each.address for each in living]) as client:
        assert {member.role for member in client.cluster()} == {Role.VOTER}
    for instance in living:
        instance.interrupt()
        instance.wait_until_gone()
