"""Runs a Python for Windows under Wine, and the members that its tests ask for.

Usage: python -m tests.windows.host FOLDER_OF_PYTHON ARGUMENTS...
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, closing
from multiprocessing.connection import Connection, Listener
from typing import Any

from dqlite_node import LocalCluster, Node
from tests.support import ports
from tests.windows.remote import VARIABLE, Handle, send


class Host:
    """Reads the attributes of clusters and members for `remote.Remote`, and calls them."""

    def __init__(self, stack: ExitStack) -> None:
        """`stack`: closes the clusters that the tests have left."""
        self._stack = stack
        self._objects: list[Any] = [LocalCluster]

    def accept(self, listener: Listener) -> None:
        """Answer each request in a thread of its own."""
        while True:
            threading.Thread(target=self._answer, args=[listener.accept()], daemon=True).start()

    def _answer(self, connection: Connection) -> None:
        with closing(connection):
            number, name, arguments, options = connection.recv()
            try:
                target = self._objects[number]
                value = getattr(target, name) if name else target(*arguments, **options)
                send(connection, (self._portable(value), None))
            except Exception as error:
                send(connection, (None, error))

    def _portable(self, value: Any) -> Any:
        if isinstance(value, list):
            return list(map(self._portable, value))
        if not (isinstance(value, LocalCluster | Node) or callable(value)):
            return value
        if isinstance(value, LocalCluster):
            self._stack.callback(value.close)
        self._objects.append(value)
        return Handle(self._objects.index(value))


def main(folder: str, *arguments: str) -> int:
    """Return the exit status of the Python in `folder`."""
    ports.use_for_members()
    key = secrets.token_hex()
    with ExitStack() as stack:
        # Linux is the drive Z, so both systems find the files of the tests.
        temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="dqlite-windows-"))
        listener = Listener(("127.0.0.1", 0), backlog=16, authkey=key.encode())
        threading.Thread(target=Host(stack).accept, args=[listener], daemon=True).start()
        settings = {
            VARIABLE: f"{listener.address[1]} {key}",
            "WINEPATH": ";".join(f"Z:{folder}/{each}" for each in ("", "Scripts", "Library/bin")),
            "PYTEST_DEBUG_TEMPROOT": f"Z:{temporary}",
        }
        # Under Wine, Python starts only if its three streams are pipes or a terminal.
        with subprocess.Popen(
            ["wine", f"{folder}/python.exe", *arguments],
            env={**os.environ, **settings},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
        ) as python:
            python.stdin.close()
            shutil.copyfileobj(python.stdout, open(1, "wb", buffering=0, closefd=False))  # noqa: SIM115
    return python.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
