"""Starts `worker` in an application's environment, and sends it commands."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from select import select
from tempfile import TemporaryDirectory
from typing import Any

from tests.suites.histories.applications import Application
from tests.suites.histories.environments import folder_of, install

ROOT = Path(__file__).resolve().parents[3]
#: Seconds for one command, including the imports before the first.
TIMEOUT = 600

Migrator = Callable[..., Any]


class CommandFailed(Exception):
    """An Alembic command raised an error; `files` are those of its traceback."""

    def __init__(self, error: str, files: list[str]) -> None:
        super().__init__(error)
        self.files = files


@contextmanager
def migrator(application: Application, url: str) -> Iterator[Migrator]:
    """Yield a function that calls a method of `worker.History`, or raises `CommandFailed`.

    Only a worker for dqlite can import this checkout, so that SQLite gets plain Alembic.
    """
    command = [install(application), Path(__file__).with_name("worker.py"), application.name, url]
    is_dqlite = "dqlite" in url.partition(":")[0]
    log = folder_of(application) / ("dqlite.log" if is_dqlite else "sqlite.log")
    with TemporaryDirectory() as home, log.open("wb") as output:
        variables = {
            "HOME": home,
            "PATH": os.defpath,
            "PYTHONPATH": str(ROOT) if is_dqlite else "",
            "PYTHONHASHSEED": "0",
            "TZ": "UTC",
            "DO_NOT_TRACK": "1",
            **application.variables,
        }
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
