"""Forks the members that a test hosts from a process that has done their imports already.

Imports are four fifths of the processor time of a usual member in a test. A *server* is a member's
own command, stopped just before its `run()`; each command and environment gets its own. libdqlite
is loaded only after the fork. Tests with the mark `spawn` start members as users do.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from dqlite_node.control import spawning
from tests.support.launchers import constants_of

MAX_SERVERS = 4
_PYTHON = sys.executable
#: Of `Popen`. With any others, a fork would differ from the process that the product asks for.
_OPTIONS = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "start_new_session": True}
_MAIN = Path(__file__).with_name("fork_server_main.py")


class Fork:
    """What `MemberProcess` uses of a `Popen`."""

    def __init__(self, reports: int) -> None:
        """`reports` is a pipe, on which the process id comes, and at the end the exit status."""
        self._reports = open(reports, "rb")  # noqa: SIM115
        self.pid = int(self._reports.readline())
        self.returncode: int | None = None

    def wait(self) -> None:
        """Wait for the end."""
        with self._reports:
            self.returncode = int(self._reports.readline())


class Server:
    """A process with a member's `program` and module `path`, and its launcher's `constants`."""

    def __init__(self, constants: str, python: str, program: str, *path: str) -> None:
        self._requests, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                [python, "-P", _MAIN, constants, program, str(theirs.fileno()), *path],
                pass_fds=[theirs.fileno()],
                **_OPTIONS,
            )

    def fork(self, channel: int, log: int) -> Fork:
        """Return a member that has this channel, and `log` as its standard error."""
        reports, theirs = os.pipe()
        socket.send_fds(self._requests, [b"."], [channel, log, theirs])
        os.close(theirs)
        return Fork(reports)

    def close(self) -> None:
        """End the server; its members go on."""
        self._requests.close()
        self._process.kill()  # a fork of this process may still have the socket
        self._process.wait()


class ForkServers:
    """The servers that were used last. Unless `is_used`, members are spawned."""

    def __init__(self) -> None:
        self.is_used = True
        self._servers: dict[object, Server] = {}
        self._lock = threading.Lock()
        self._owner = os.getpid()

    def install(self) -> None:
        """Start the members of this process from now on."""
        spawning.subprocess = SimpleNamespace(Popen=self._popen, DEVNULL=subprocess.DEVNULL)

    def close(self) -> None:
        """End all servers."""
        while self._servers:
            self._servers.popitem()[1].close()

    def _popen(self, command: list[str], **options: Any) -> Fork | subprocess.Popen[bytes]:
        start = command.index(spawning._CHILD) - 2
        python, _, program, channel, *path = command[start:]
        constants = constants_of(command[:start])
        is_usual = constants is not None and python == _PYTHON and os.getpid() == self._owner
        forked = _OPTIONS | {"stderr": options["stderr"], "pass_fds": [int(channel)]}
        if not (self.is_used and is_usual and options == forked):
            return subprocess.Popen(command, **options)

        words = (constants, python, program, *path)
        key = (words, _inherited())
        with self._lock:
            server = self._servers[key] = self._servers.pop(key, None) or Server(*words)
            if len(self._servers) > MAX_SERVERS:
                self._servers.pop(next(iter(self._servers))).close()
            return server.fork(int(channel), options["stderr"])


def _inherited() -> object:
    """Return what a test may have changed, and a child of this thread would inherit."""
    thread = Path("/proc/thread-self")
    return (
        frozenset(each for each in os.environ.items() if each[0] != "PYTEST_CURRENT_TEST"),
        *re.findall(r"(?m)^(?:Umask|Uid|Gid|SigIgn|SigBlk):.*", (thread / "status").read_text()),
        (thread / "limits").read_text(),
        (thread / "ns" / "net").readlink(),
    )
