"""A PostgreSQL primary with two standbys, one of which confirms each commit."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.contestants import postgres_programs
from dqlite_node.cli.certificates import issue, make_authority
from dqlite_node.local_cluster import HOST, reserve_port

#: All other settings are the defaults.
SETTINGS = {
    "synchronous_standby_names": "ANY 1 (*)",
    "listen_addresses": HOST,
    "unix_socket_directories": "",
}
#: For libpq: as with a member's secret, the login proves the server, by channel binding.
SECURED = {"PGSSLMODE": "require", "PGCHANNELBINDING": "require"}
_ONLY_TLS = "hostssl all,replication all all scram-sha-256\n"
_PATIENCE = 60.0  # seconds for a start


class _Servers:
    """Runs PostgreSQL's programs in one folder; for root as `nobody`, since they refuse root."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.password = secrets.token_hex(16)
        self._folder, self._stack = folder, stack
        self._programs, environment = postgres_programs()
        user = "nobody" if os.geteuid() == 0 else None
        if user is not None:
            folder.parent.chmod(0o711)
            shutil.chown(folder, user)
        environment = {**os.environ, **environment, "PGPASSWORD": self.password}
        environment["HOME"] = str(folder)  # a standby gives up if it may not look for keys there
        self._how = {"user": user, "cwd": folder, "env": environment}

    def create(self, names: Sequence[str]) -> None:
        """Make equal data directories, of which all but the first are standbys."""
        first, *others = names
        (self._folder / "password").write_text(self.password, encoding="ascii")
        (self._folder / "password").chmod(0o644)  # the folder is private
        options = ["--username=postgres", "--auth=scram-sha-256", "--pwfile=password", "--no-sync"]
        self._run(f"{self._programs}/initdb", *options, "--locale=C", "--encoding=UTF8", first)
        for name in others:
            self._run("cp", "-a", first, name)
            self._run("touch", f"{name}/standby.signal")
        self._run("sync", "--file-system", ".")  # else that happens during the first turns

    def secure(self) -> dict[str, str]:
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

    def start(self, name: str, launcher: Sequence[str], **settings: str) -> int:
        """Start a server, wait until it takes connections, and return its port."""
        port: int = self._stack.enter_context(reserve_port()).getsockname()[1]
        options = [f"--{key}={value}" for key, value in {**SETTINGS, **settings}.items()]
        command = [*launcher, f"{self._programs}/postgres", "-D", name, f"--port={port}", *options]
        log = self._folder / f"{name}.log"
        with log.open("w") as output:
            server = subprocess.Popen(command, stdout=output, stderr=output, **self._how)
        self._stack.callback(server.wait)
        self._stack.callback(server.send_signal, signal.SIGQUIT)  # the data is not kept
        deadline = time.monotonic() + _PATIENCE
        while "ready to accept" not in (said := log.read_text(encoding="utf-8")):
            if server.poll() is not None or time.monotonic() > deadline:
                raise OSError(f"PostgreSQL does not start: {said.strip()}")
            time.sleep(0.05)
        return port

    def _run(self, *command: str) -> None:
        done = subprocess.run(command, capture_output=True, text=True, check=False, **self._how)
        if done.returncode:
            raise OSError(f"{command[0]}: {done.stderr.strip()}")


@contextmanager
def three_copies(parent: Path, launcher: Sequence[str], secured: bool) -> Iterator[tuple[str, str]]:
    """Run the servers, with their data below `parent`; the primary's address and password."""
    with ExitStack() as stack:
        servers = _Servers(
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))), stack
        )
        primary, *standbys = names = ("primary", "standby1", "standby2")
        servers.create(names)
        port = servers.start(primary, launcher, **(servers.secure() if secured else {}))
        for name in standbys:
            servers.start(name, launcher, primary_conninfo=f"host={HOST} port={port} user=postgres")
        yield f"{HOST}:{port}", servers.password
