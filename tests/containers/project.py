"""A reader of the manual who has Docker."""

from __future__ import annotations

import subprocess
import sys
import uuid
from pathlib import Path

from tests.support.reader import Reader

ROOT = Path(__file__).resolve().parents[2]
PATIENCE = 180


class Project(Reader):
    """Runs commands under a new Compose project name, and removes that project at the end."""

    def __init__(self, folder: Path) -> None:
        super().__init__((), folder)
        self.name = f"dqlite-test-{uuid.uuid4().hex[:8]}"
        # Docker finds its engine and its plugins in the real home.
        self.environment.update(COMPOSE_PROJECT_NAME=self.name, HOME=str(Path.home()))

    def _here(self, text: str) -> str:
        return text  # the compose files publish the very ports that the pages show

    def compose(self, *words: str) -> str:
        """Run a Compose command that needs no file; return what it prints."""
        return self.docker("compose", "--project-name", self.name, *words)

    def docker(self, *words: str) -> str:
        """Run a Docker command; return what it prints."""
        return subprocess.check_output(["docker", *words], cwd=self.folder, text=True).strip()

    def inspect(self, service: str, field: str) -> str:
        """Return a field of a service's container, such as `State.ExitCode`."""
        return self.docker("inspect", f"--format={{{{.{field}}}}}", f"{self.name}-{service}-1")

    def __exit__(self, *_: object) -> None:
        try:
            sys.stdout.write(self.compose("logs", "--tail=60"))  # pytest shows it after a failure
        finally:
            self.compose("down", "--volumes", "--remove-orphans", "--timeout=0")
        images = self.docker("images", f"{self.name}*", "--format={{.Repository}}:{{.Tag}}")
        if images:
            self.docker("rmi", *images.split())
        super().__exit__()
