"""Lets tests under Wine use the objects of `host`, which runs on Linux."""

from __future__ import annotations

import io
import os
import pickle
from multiprocessing.connection import Client, Connection
from pathlib import Path
from typing import Any, NamedTuple

VARIABLE = "DQLITE_TEST_HOST"  #: the host's port on loopback, and its key


class Handle(NamedTuple):
    """The number of one of the host's objects."""

    number: int


class _Pickler(pickle.Pickler):
    """Writes a path as the other system names that file."""

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, Path):
            return NotImplemented
        return Path, (value.as_posix().removeprefix("Z:") if value.drive else f"Z:{value}",)


def send(connection: Connection, value: Any) -> None:
    """Send a value to the other system."""
    data = io.BytesIO()
    _Pickler(data, protocol=4).dump(value)
    connection.send_bytes(data.getvalue())


class Remote:
    """A cluster, a member or a method of the host."""

    def __init__(self, number: int) -> None:
        self._number = number

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # pytest looks for such attributes everywhere
            raise AttributeError(name)
        return self._ask(name, (), {})

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._ask("", arguments, options)

    def __enter__(self) -> Remote:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, *request: Any) -> Any:
        port, key = os.environ[VARIABLE].split()
        with Client(("127.0.0.1", int(port)), authkey=key.encode()) as connection:
            send(connection, (self._number, *request))
            value, error = connection.recv()
        if error is not None:
            raise error
        return _local(value)


def _local(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(_local, value))
    return Remote(value.number) if isinstance(value, Handle) else value
