"""Usage: store.py ADDRESS OPTIONS <STEPS. Runs a member in `data`; OPTIONS and STEPS are JSON.

A step is a list: a verb and its arguments. Prints a JSON list with what the steps have returned.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import closing
from datetime import UTC, datetime
from glob import glob

import dqlite_dbapi
from dqlite_node import Node


def sql(database: str, script: str) -> None:
    """Run each statement as a transaction."""
    with closing(dqlite_dbapi.connect(node.address, database, autocommit=True)) as connection:
        connection.executescript(script)


def command(*words: str) -> str:
    """Run dqlite-py."""
    return subprocess.check_output([sys.executable, "-m", "dqlite_dbapi", *words], text=True)


def now() -> str:
    """Return a time between two commits, whose times are stored in milliseconds."""
    time.sleep(0.01)
    found = datetime.now(UTC).isoformat(" ")
    time.sleep(0.01)
    return found


def wait(pattern: str) -> None:
    """Wait for a file."""
    deadline = time.monotonic() + 60
    while not glob(pattern):
        assert time.monotonic() < deadline, f"there is no {pattern}"
        time.sleep(0.05)


def restart() -> None:
    """Let the member write its databases to their files, and complete its archive."""
    node.stop()
    node.start()
    node.wait_ready(60)


node = Node(sys.argv[1], "data", **json.loads(sys.argv[2]))
verbs = {each.__name__: each for each in (sql, command, now, wait, restart, node.kill)}
with closing(node):
    node.start()
    node.wait_ready(60)
    results = [verbs[verb](*arguments) for verb, *arguments in json.load(sys.stdin)]
print(json.dumps([each.strip() for each in results if each is not None]))
