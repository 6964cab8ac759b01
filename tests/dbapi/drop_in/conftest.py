"""Programs that were written for `sqlite3`, and files that stand for databases of a cluster."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from dqlite_dbapi.drop_in.link_files import write_link


@pytest.fixture
def url(single, database):
    """A new database of a single member."""
    return f"dqlite://{single.addresses[0]}/{database}"


@pytest.fixture
def linked(tmp_path, url):
    """A file that stands for the database of `url`."""
    file = tmp_path / "app.db"
    write_link(file, url)
    return file


@pytest.fixture
def run_below(tmp_path):
    """Run Python code as a program below `dqlite-py run`; gives what it printed."""

    def run(code, *options, python=(sys.executable,)):
        command = [sys.executable, "-m", "dqlite_dbapi", "run", *options, "--", *python, "-c", code]
        environment = {**os.environ, "PYTHONWARNINGS": "error"}
        return subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=False, env=environment
        )

    return run
