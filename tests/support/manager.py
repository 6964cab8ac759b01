"""Plays a service manager: starts a member, reads its notifications, sends signals."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

RUN = (sys.executable, "-m", "dqlite_node", "run")


class Manager:
    """Runs one service, again and again."""

    def __init__(self, directory: Path, number: int) -> None:
        """Use folders in `directory` with this number."""
        self.data_dir = directory / f"member{number}"
        self._inbox = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        # Not an abstract one, which a service with a network of its own could not reach.
        self._inbox.bind(f"{self.data_dir}.notify")
        self._inbox.settimeout(60)
        self.log_path = directory / f"log{number}"
        self._log = self.log_path.open("w+")
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, address: str, *arguments: str) -> None:
        """Start a member at `address`, also again after it has ended."""
        self.run([*RUN, "--data-dir", str(self.data_dir), "--address", address, *arguments])

    def run(self, command: Sequence[str]) -> None:
        """Start a service by its own command."""
        if self.process is not None:
            self.process.communicate()
        self.process = subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=self._log,
            env={**os.environ, "NOTIFY_SOCKET": f"{self.data_dir}.notify"},
        )

    def hear(self) -> str:
        """Return the next notification."""
        return self._inbox.recv(1000).decode()

    def wait_for(self, beginning: str) -> None:
        """Wait for a notification that begins like this."""
        while not self.hear().startswith(beginning):
            continue

    def log(self) -> str:
        """Return what the service has written so far."""
        self._log.seek(0)
        return self._log.read()

    def stop(self, number: int = signal.SIGTERM) -> int:
        """End the service; returns its exit status."""
        assert self.process is not None
        self.process.send_signal(number)
        return self.process.wait(60)

    def close(self) -> None:
        """End what still runs."""
        if self.process is not None:
            if self.process.poll() is None:
                self.process.kill()
            self.process.communicate()
        self._inbox.close()
        self._log.close()
