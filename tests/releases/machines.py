"""Three machines whose services are upgraded."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

from dqlite_dbapi import connect
from tests.releases.builds import PROGRAMS
from tests.support.manager import Manager
from tests.support.netns import Network
from tests.support.waiting import wait_until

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
