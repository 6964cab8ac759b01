"""An open cluster of 0.7.0 on three machines is upgraded and secured, while a program writes."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from dqlite_dbapi import AuthenticationError, OperationalError, connect
from tests.releases.builds import PROGRAMS, RELEASES
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.logins import OLD, replace_secrets
from tests.support.manager import Manager
from tests.support.netns import Network
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.root, BUILD_TIMEOUT]

#: The last release whose members started anywhere without a secret.
OPEN_ANYWHERE = next(each for each in RELEASES if each.commit.startswith("9ad0921"))
MACHINES = range(3)


class Site:
    """Three services, each in a network namespace. This thread is on the clients' machine."""

    def __init__(self, folder, old_python, stack):
        self.old = old_python
        self._stack = stack
        self._network = stack.enter_context(Network(len(MACHINES)))
        stack.enter_context(self._network.inside())
        self.addresses = [f"{self._network.host(number + 1)}:9001" for number in MACHINES]
        self.services = [stack.enter_context(closing(Manager(folder, n))) for n in MACHINES]
        for number in MACHINES:
            self.start(number, python=old_python)
        assert all(self.is_ready(number) for number in MACHINES)
        self.query("CREATE TABLE beat (writer, n)")

    def start(self, number, *variables, python=sys.executable):
        """Start a machine's service, with `variables` in its environment."""
        service = self.services[number]
        service.run([
            *self._network.launcher(number + 1), "env", *variables, python, "-m", "dqlite_node",
            "run", f"--data-dir={service.data_dir}", f"--address={self.addresses[number]}",
            f"--cluster={','.join(self.addresses)}", "--network-latency-ms=100",
        ])  # fmt: skip

    def restart(self, number, *variables, python=sys.executable):
        """Take the steps of upgrade.md on one machine."""
        self.services[number].stop()
        self.start(number, *variables, python=python)
        assert self.is_ready(number)

    def is_ready(self, number, seconds=90):
        """Whether `cluster ready` succeeds."""
        words = ("cluster", "ready", self.addresses[number], "--wait", str(seconds))
        command = [sys.executable, "-m", "dqlite_dbapi", *words]
        return subprocess.run(command, check=False).returncode == 0

    def query(self, sql, *parameters, **login):
        """Return the rows of a statement."""
        with closing(connect(self.addresses, "shop", autocommit=True, **login)) as connection:
            cursor = connection.execute(sql, parameters)
            return cursor.fetchall() if cursor.description else []

    def writer(self, name, *variables, python=sys.executable):
        """Start a program that ends at its first error; return a function that checks it."""
        command = ["env", *variables, python, PROGRAMS / "writer.py", name, *self.addresses]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        rows = "SELECT n FROM beat WHERE writer = ? ORDER BY n"
        wait_until(lambda: self.query(rows, name), 60, 0.1)

        def finish(**login):
            output, _ = process.communicate(timeout=90)
            assert process.returncode == 0
            assert self.query(rows, name, **login) == [(n,) for n in range(int(output))]
            print(f"{name}: {int(output)} confirmed rows, each stored once")

        return finish


@pytest.fixture
def site(tmp_path, python_of):
    with ExitStack() as stack:
        yield Site(tmp_path, python_of(OPEN_ANYWHERE), stack)


def test_no_write_fails_from_the_refusal_to_the_secured_cluster(site, tmp_path):
    finish = site.writer("open", python=site.old)
    first = site.services[0]
    assert first.stop() == 0
    site.start(0)
    assert first.process.wait(60) == 1
    assert "DQLITE_INSECURE=1" in first.log()
    assert not site.is_ready(0, seconds=1)
    for number in MACHINES:
        site.restart(number, "DQLITE_INSECURE=1")

    secret = replace_secrets(tmp_path / "secret", "open", OLD)
    variable = f"DQLITE_SECRET_FILE={secret}"
    for number in MACHINES:
        site.restart(number, variable)
    replace_secrets(secret, OLD, "open")
    finish_secured = site.writer("secured", variable)
    finish()

    def is_closed():
        try:
            return not site.query("SELECT 1")
        except AuthenticationError:
            return True
        except OperationalError:  # the member has just closed the open connections
            return False

    replace_secrets(secret, OLD)
    wait_until(is_closed, 60, 0.1)
    finish_secured(secret=OLD)
