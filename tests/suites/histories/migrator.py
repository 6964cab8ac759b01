"""Starts `worker` in an application's environment, and sends it commands."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from select import select
from tempfile import TemporaryDirectory
from typing import Any

from tests.suites.environments import backend_of, install, variables_for
from tests.suites.histories.applications import Application
from tests.suites.sources import BUILD

#: Seconds for one command, including the imports before the first.
TIMEOUT = 600

Migrator = Callable[..., Any]


class CommandFailed(Exception):
    """An Alembic command raised an error; `files` are those of its traceback."""

    def __init__(self, error: str, files: list[str]) -> None:
        super().__init__(error)
        self.files = files


def folder_of(application: Application) -> Path:
    """Return the folder with the application's environment, logs and recorded steps."""
    return BUILD / "histories" / application.name


@contextmanager
def migrator(application: Application, url: str) -> Iterator[Migrator]:
    """Yield a function that calls a method of `worker.History`, or raises `CommandFailed`."""
    python = install(folder_of(application), application.requirements, application.excluded)
    command = [python, Path(__file__).with_name("worker.py"), application.name, url]
    log = folder_of(application) / f"{backend_of(url)}.log"
    with TemporaryDirectory() as home, log.open("wb") as output:
        variables = {**variables_for(url, home), **application.variables}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": output}
        with subprocess.Popen(command, cwd=home, env=variables, text=True, **pipes) as worker:

            def call(*words: str) -> Any:
                print(json.dumps(words), file=worker.stdin, flush=True)
                is_ready = select([worker.stdout], [], [], TIMEOUT)[0]
                if not (line := is_ready and worker.stdout.readline()):
                    raise RuntimeError(f"no answer to `{' '.join(words)}`: see {log}")
                answer = json.loads(line)
                if "error" in answer:
                    raise CommandFailed(**answer)
                return answer["result"]

            try:
                yield call
            finally:
                worker.kill()
