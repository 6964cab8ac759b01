"""A PostgreSQL primary with two standbys, one of which confirms each commit."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack

from benchmarks.contestants import postgres_programs
from benchmarks.emulation import Emulation, free_ports
from benchmarks.processes import cleanup, run
from benchmarks.servers import Servers
from dqlite_node.cli.certificates import issue, make_authority
from dqlite_node.local_cluster import HOST

#: All other settings are the defaults.
SETTINGS = {
    "synchronous_standby_names": "ANY 1 (*)",
    "shared_buffers": "1GB",
    "listen_addresses": HOST,
    "unix_socket_directories": "",
}
#: For libpq: as with a member's secret, the login proves the server, by channel binding.
SECURED = {"PGSSLMODE": "require", "PGCHANNELBINDING": "require"}
_ONLY_TLS = "hostssl all,replication all all scram-sha-256\n"
_PATIENCE = 60.0  # seconds for a start
#: Ends the server `$1` at once, even if it is frozen. The data is not kept.
_STOP = "kill -CONT $(cat /proc/$1/task/$1/children) $1 2>/dev/null; kill -QUIT $1"


class Postgres(Servers):
    """For root, the programs run as `nobody`, since they refuse root."""

    database = "postgres"

    def __init__(self, emulation: Emulation, stack: ExitStack, *, secured: bool) -> None:
        """Start the servers; `stack` stops them."""
        self.emulation = emulation
        self.password = secrets.token_hex(16)
        self.login = {"PGPASSWORD": self.password, **(SECURED if secured else {})}
        self.pids = []
        self._folder = emulation.folder
        self._directories = [disk / "data" for disk in emulation.disks]
        self._stack = stack
        self._ports = free_ports(stack)
        self._programs, environment = postgres_programs()

        user = "nobody" if os.geteuid() == 0 else None
        if user is not None:
            self._folder.parent.chmod(0o711)
            for folder in (self._folder, *emulation.disks):
                shutil.chown(folder, user)
        environment = {**os.environ, **environment, "PGPASSWORD": self.password}
        environment["HOME"] = str(self._folder)  # a standby must be allowed to look for keys there
        self._how = {"user": user, "cwd": self._folder, "env": environment}

        # Standbys connect to the primary, so all three links lead there.
        for_clients, *for_standbys = emulation.links_to([self._ports[0]] * 3)
        self.address = f"{HOST}:{for_clients}"
        self._create()
        self._start(0, **(self._secure() if secured else {}))
        for number, port in enumerate(for_standbys, start=1):
            self._start(number, primary_conninfo=f"host={HOST} port={port} user=postgres")

    def settle(self) -> None:
        """Make a checkpoint on the primary, and on each standby when it has replayed that."""
        primary, *standbys = self._ports
        self._execute(primary, "CHECKPOINT")
        end = self._execute(primary, "SELECT pg_current_wal_flush_lsn()")

        deadline = time.monotonic() + _PATIENCE
        for port in standbys:
            while self._execute(port, f"SELECT pg_last_wal_replay_lsn() >= '{end}'") != "t":
                if time.monotonic() > deadline:
                    raise TimeoutError("a standby of PostgreSQL does not catch up")
                time.sleep(0.2)
            self._execute(port, "CHECKPOINT")

    def warm_up(self, work: Callable[[], object] | None = None) -> None:
        """Begin a checkpoint cycle, in which the first change of each page logs all of it."""
        if work is not None:
            work()
            self.settle()

    def catch_up(self) -> None:
        """End that cycle."""
        self.settle()

    def _create(self) -> None:
        """Make equal data directories, of which all but the first are standbys."""
        first, *others = self._directories
        (self._folder / "password").write_text(self.password, encoding="ascii")
        (self._folder / "password").chmod(0o644)  # the folder is private
        options = ["--username=postgres", "--auth=scram-sha-256", "--pwfile=password", "--no-sync"]
        self._run(self._programs / "initdb", *options, "--locale=C", "--encoding=UTF8", first)

        for directory in others:
            self._run("cp", "-a", first, directory)
            self._run("touch", directory / "standby.signal")
        self._run("sync", "--file-system", *self._directories)  # else it happens during the turns

    def _secure(self) -> dict[str, str]:
        """Return settings by which clients and standbys get in only with TLS and SCRAM."""
        make_authority(self._folder)
        issue(self._folder, "server", ["member"], hosts=[HOST])
        (self._folder / "hba.conf").write_text(_ONLY_TLS, encoding="ascii")

        names = {
            "ssl_cert_file": "server.pem",
            "ssl_key_file": "server.key",
            "hba_file": "hba.conf",
        }
        files = {setting: str(self._folder.resolve() / name) for setting, name in names.items()}
        for path in files.values():
            shutil.chown(path, self._folder.stat().st_uid)
        return {"ssl": "on", **files}

    def _start(self, number: int, **settings: str) -> None:
        """Start a server, and wait until it takes connections."""
        settings = {**SETTINGS, **settings, "port": str(self._ports[number])}
        options = [f"--{key}={value}" for key, value in settings.items()]
        command = [self._programs / "postgres", "-D", self._directories[number], *options]
        log = self._folder / f"server{number}.log"
        with log.open("w") as output:
            server = subprocess.Popen(
                command, stdout=output, stderr=output, start_new_session=True, **self._how
            )
        self._stack.callback(server.wait)
        self._stack.enter_context(cleanup(_STOP, server.pid))
        self.pids.append(server.pid)

        deadline = time.monotonic() + _PATIENCE
        while "ready to accept" not in (said := log.read_text(encoding="utf-8")):
            if server.poll() is not None or time.monotonic() > deadline:
                raise OSError(f"PostgreSQL does not start: {said.strip()}")
            time.sleep(0.05)

    def _execute(self, port: int, sql: str) -> str:
        psql = shutil.which("psql", path=self._programs) or "psql"
        url = f"postgresql://postgres@{HOST}:{port}"
        return self._run(psql, "--no-psqlrc", "--tuples-only", f"--command={sql}", url)

    def _run(self, *command: object) -> str:
        return run(*command, **self._how)
