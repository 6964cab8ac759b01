"""A script's wait from `connect` to its first row. Usage: directory.py driver|sqlite3 ...

The driver gets a URL with `dir`, and `sqlite3` a file. Each script is a new process, so its time
includes what `connect` imports, but neither the start of Python nor the import of the module.
"""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import harness
from harness import Reply

SCRIPT = """
import sys, time
module = __import__(sys.argv[1])
wall, cpu = time.perf_counter(), time.process_time()
connection = module.connect(sys.argv[2])
(tables,) = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
print(time.perf_counter() - wall, time.process_time() - cpu, tables)
connection.close()
"""


class Contestant:
    """Each operation runs one script."""

    def __init__(self, kind: str) -> None:
        self._module = "dqlite_dbapi" if kind == "driver" else "sqlite3"

    @contextmanager
    def _target(self) -> Iterator[str]:
        """Give the URL or the path of a database that does not exist yet."""
        with tempfile.TemporaryDirectory(dir=os.environ["DATA"]) as folder:
            is_file = self._module == "sqlite3"
            yield f"{folder}/shop.db" if is_file else f"dqlite:///shop?dir={folder}/data"

    def _fill(self, target: str) -> Any:
        """Make the tables, with 10,000 rows; return the open connection."""
        connection = importlib.import_module(self._module).connect(target)
        for sql in harness.tables(10_000, 0):
            connection.execute(sql)
        connection.commit()
        return connection

    def _script(self, target: str, has_tables: bool = True) -> Reply:
        """Run the script. The processor time of its member is not measured."""
        command = [sys.executable, "-c", SCRIPT, self._module, target]
        wall, cpu, tables = map(float, subprocess.check_output(command).split())
        assert bool(tables) == has_tables
        return {"wall": wall, "cpu": cpu, "members": 0.0, "calls": 1}

    def new(self, _n: int, _m: int) -> Reply:
        """The directory does not exist."""
        with self._target() as target:
            return self._script(target, has_tables=False)

    def cold(self, _n: int, _m: int) -> Reply:
        """The directory has data, and its member does not run."""
        with self._target() as target:
            self._fill(target).close()
            return self._script(target)

    def beside(self, _n: int, _m: int) -> Reply:
        """Another process has a connection, so the member runs."""
        with self._target() as target, closing(self._fill(target)):
            return self._script(target)


if __name__ == "__main__":
    harness.serve(Contestant(sys.argv[1]))
