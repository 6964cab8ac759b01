"""Runs an application as its users do, by command lines, and finds the processes that it starts."""

from __future__ import annotations

import http.client
import os
import shlex
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from dqlite_dbapi.util.data_directory import member_folder
from tests.support.ports import reserve_port
from tests.support.waiting import wait_until

SHOP = Path(__file__).resolve().parents[1] / "apps" / "shop"
PROGRAMS = Path(sys.executable).parent
PATIENCE = 90.0  #: seconds for anything that a test waits for


class Deployment:
    """One machine: a copy of an application in `folder`, with its member's directory in `data`.

    All its processes inherit a variable that marks them, also those that outlive their parents.
    `port` is for its web server, and `address` for its member.
    """

    def __init__(self, folder: Path, source: Path = SHOP, **variables: str) -> None:
        self.folder = shutil.copytree(source, folder, ignore=shutil.ignore_patterns("data"))
        self._reserved = [reserve_port(), reserve_port()]
        self.port = self._reserved[0].getsockname()[1]
        self.address = f"127.0.0.1:{self._reserved[1].getsockname()[1]}"
        self._started: list[subprocess.Popen[bytes]] = []
        self._mark = uuid.uuid4().hex
        self.environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("PYTEST")},
            "DEPLOYMENT": self._mark,
            "HOME": str(folder),  # gunicorn and Jupyter keep files there
            "PATH": f"{PROGRAMS}{os.pathsep}{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
            **variables,
        }

    def start(
        self, line: str, launcher: Sequence[str] = (), **options: Any
    ) -> subprocess.Popen[bytes]:
        """Start a command in its own process group; PORT stands for `port`.

        Its output goes to the file `log`, unless `options` for `Popen` say otherwise. The words of
        `launcher` go before it.
        """
        words = shlex.split(line.replace("PORT", str(self.port)))
        assert (PROGRAMS / words[0]).exists(), f"{words[0]} is missing: make ready-servers"
        with open(self.folder / "log", "ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
            process = subprocess.Popen(
                [*launcher, *words],
                cwd=self.folder,
                env=self.environment,
                start_new_session=True,
                **options,
            )
        self._started.append(process)
        return process

    def run(self, line: str) -> str:
        """Run a command that must succeed; return its standard output."""
        process = self.start(line, stdout=subprocess.PIPE)
        output = process.communicate(timeout=PATIENCE)[0].decode()
        assert process.returncode == 0, f"{line}: status {process.returncode}\n{output}"
        return output

    def get(self, path: str = "/") -> int:
        """Return the process id that the shop answers with.

        Raises OSError if no answer comes, and AssertionError if it is an error.
        """
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, PATIENCE)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read()
        assert response.status == 200, f"status {response.status}: {body[:200]!r}"
        return int(body)

    def read(self, name: str) -> str:
        """Return the text of a file in the folder; empty if it is not there yet."""
        path = self.folder / name
        return path.read_text(errors="replace") if path.exists() else ""

    def processes(self) -> set[int]:
        """Return the ids of all living processes."""
        found = set()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if self._mark.encode() in Path("/proc", pid, "environ").read_bytes():
                    found.add(int(pid))
        return found

    def members(self) -> set[int]:
        """Return the processes that run libdqlite in the data directory, all at the same moment."""
        found = [pid for pid in self.processes() if self._is_member(pid)]
        return {pid for pid in found if self._is_member(pid)}  # one may have replaced another

    def interrupt(self) -> None:
        """Press Ctrl-C for each command that was started and still has processes."""
        groups = set()
        for pid in self.processes():
            with suppress(ProcessLookupError):
                groups.add(os.getpgid(pid))
        for group in groups & {process.pid for process in self._started}:
            with suppress(ProcessLookupError):
                os.killpg(group, signal.SIGINT)

    def wait_until_gone(self) -> None:
        """Wait until all processes have ended by themselves."""
        wait_until(lambda: not self.processes(), PATIENCE, 0.1, lambda: f"left: {self.processes()}")

    def check_rows(self) -> int:
        """Check that the shop has stored each row that it has acknowledged; return their number."""
        acknowledged = self.read("acknowledged").split()
        assert len(set(acknowledged)) == len(acknowledged), "an id was given to two rows"
        assert set(acknowledged) <= set(self.run("python rows.py").split())
        return len(acknowledged)

    def kill(self) -> None:
        """End all processes at once, as a power cut does."""
        while pids := self.processes():
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        while self._started:
            with self._started.pop():  # closes its pipes, and waits for it
                pass

    def close(self) -> None:
        """Kill what is left, and print the log, which pytest shows if the test has failed."""
        self.kill()
        for reserved in self._reserved:
            reserved.close()
        print(self.read("log")[-8000:], end="")

    def _is_member(self, pid: int) -> bool:
        lock = str(member_folder(self.folder.resolve() / "data") / "dqlite-lock")
        with suppress(OSError):
            for number in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    if os.readlink(f"/proc/{pid}/fd/{number}").startswith(lock):
                        return True
        return False
