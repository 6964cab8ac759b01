"""Containers that host their members are replaced, stopped and killed while clients write."""

from __future__ import annotations

import secrets
import sys
import threading
import uuid
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from itertools import cycle, islice

import pytest

from tests.containers.project import PATIENCE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)

ROUNDS = 10
SELECT = "'SELECT name FROM orders' --format csv"


class Writer:
    """Sends orders to one service, each of them once."""

    def __init__(self, project, service):
        self.service = service
        self.confirmed, self.failed = [], []
        self._project = project
        self._stopped = threading.Event()
        self._thread = None

    def start(self):
        address = self._project.compose("port", self.service, "8000")
        wait_until(lambda: post(address, ""), PATIENCE, 0.2, f"{self.service} does not answer")
        self._stopped.clear()
        self._thread = threading.Thread(target=self._write, args=[address])
        self._thread.start()

    def _write(self, address):
        while not self._stopped.wait(0.05):
            name = f"{self.service}-{uuid.uuid4().hex}"
            (self.confirmed if post(address, name) else self.failed).append(name)

    def wait_for_more(self):
        goal = len(self.confirmed) + 5
        wait_until(lambda: len(self.confirmed) >= goal, PATIENCE, 0.05, f"{self.service} is stuck")

    def stop(self):
        """Let the current request finish, as a load balancer does before a deploy."""
        self._stopped.set()
        self._thread.join()


def post(address, name):
    """Return whether the service has confirmed a request."""
    with closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
        try:
            connection.request("POST", f"/{name}")
            return connection.getresponse().status == 200
        except OSError, HTTPException:
            return False


@pytest.fixture
def start_writer(project):
    """Build the image of the folder `shop`; return a function that starts a service's `Writer`."""
    name = project.name
    project.run(f"docker build -t {name} --build-context source=. examples/fastapi")
    project.run(
        f"cd tests/containers/shop && docker build -t {name}-shop --build-arg BASE={name} ."
    )
    with ExitStack() as stack:

        def start(service):
            writer = Writer(project, service)
            writer.start()
            stack.callback(writer.stop)
            return writer

        yield start


def finish(writers):
    """Stop the writers after a few more orders; return the confirmed and the failed ones."""
    for writer in writers:
        writer.wait_for_more()
        writer.stop()
    confirmed = {name for writer in writers for name in writer.confirmed}
    failed = {name for writer in writers for name in writer.failed}
    sys.stdout.write(f"{len(confirmed)} orders confirmed, {len(failed)} failed\n")
    return confirmed, failed


def test_rolling_replacements_fail_no_request_and_complete_the_archive(project, start_writer):
    project.environment.update(COMPOSE_FILE="cluster.yaml", DQLITE_SECRET=secrets.token_hex(32))
    project.run("docker compose up --detach")
    writers = [start_writer(service) for service in ("one", "two", "three")]

    def wait_ready(service):
        command = f"dqlite-py cluster ready {service}:9001 --wait {PATIENCE}"
        project.run(f"docker compose exec {service} {command}")

    for writer in writers:
        wait_ready(writer.service)
    for writer in writers * ROUNDS:
        writer.stop()
        project.run(f"docker compose up --detach --force-recreate {writer.service}")
        writer.start()
        wait_ready(writer.service)
        writer.wait_for_more()
        assert [each.failed for each in writers] == [[], [], []], f"replacing {writer.service}"
    confirmed, failed = finish(writers)
    assert not failed
    project.run("docker compose down")
    restore = "dqlite-py restore /archive copy --at now --private >&2"
    read = f"dqlite-py sql dqlite:///shop?dir=copy {SELECT}"
    printed = project.run(f'docker compose run --rm one sh -c "{restore} && {read}"')
    assert sorted(printed.split()[1:]) == sorted(confirmed)


def test_containers_share_a_volume_through_stops_and_kills(project, start_writer):
    """The older container has the member, and is the next to end."""
    project.environment["COMPOSE_FILE"] = "volume.yaml"
    writers = []
    for service in ("web", "worker"):
        project.run(f"docker compose up --detach {service}")
        writers.append(start_writer(service))
    for number, verb in enumerate(islice(cycle(["stop", "stop", "kill", "kill"]), ROUNDS)):
        victim, survivor = writers[number % 2], writers[1 - number % 2]
        migration = "upgrade head" if number % 2 else "downgrade base"
        project.run(f"docker compose run --rm worker alembic {migration}")
        project.compose(verb, victim.service)
        victim.stop()
        survivor.wait_for_more()
        project.run(f"docker compose up --detach {victim.service}")
        victim.start()
    confirmed, failed = finish(writers)

    read = f"worker dqlite-py sql dqlite:///shop?dir=/data {SELECT}"
    refusal = project.run(f"if docker compose run --rm --user 2000 {read} 2>&1; then exit 1; fi")
    assert "permission" in refusal.lower()

    project.run("docker compose down")
    assert "0001 (head)" in project.run("docker compose run --rm worker alembic current")
    stored = project.run(f"docker compose run --rm {read}").split()[1:]
    assert len(stored) == len(set(stored))
    assert set(stored) - failed == confirmed
