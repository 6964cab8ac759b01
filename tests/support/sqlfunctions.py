"""SQL functions in Python, which members of tests load."""

from __future__ import annotations

import operator
import os
import subprocess
import time
from pathlib import Path
from typing import Any

print("some modules print when they are imported")  # which members must not take for their answer


def title(value: str) -> str:
    """Return a text in title case."""
    return value.title()


def same(value: object) -> object:
    """Return the value as it is."""
    return value


def compute(seconds: float) -> int:
    """Compute for so many seconds, without a pause, and return the process's id."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass
    return os.getpid()


def busy(path: str) -> int:
    """Make a file, compute until it is removed, and return the process's id."""
    Path(path).touch()
    while Path(path).exists():
        compute(0.01)
    return os.getpid()


def fail(value: object) -> object:
    """Raise a ValueError."""
    raise ValueError(f"no {value}")


def crash(value: object) -> object:
    """End the process."""
    os._exit(3)


def leave(seconds: float) -> int:
    """Start a process that outlives the function by so many seconds, and return its id."""
    return subprocess.Popen(["sleep", str(seconds)], start_new_session=True).pid


def backwards(one: str, other: str) -> int:
    """Compare texts from their ends."""
    return (one[::-1] > other[::-1]) - (one[::-1] < other[::-1])


class Joined:
    """An aggregate and window function: the texts, in order."""

    def __init__(self) -> None:
        self._parts: list[str] = []

    def step(self, text: str) -> None:
        """Add a text."""
        self._parts.append(text.upper())

    def inverse(self, text: str) -> None:
        """Remove the first one."""
        assert self._parts.pop(0) == text.upper()

    def value(self) -> str:
        """Return all."""
        return "".join(self._parts)

    finalize = value


class Broken:
    """An aggregate whose step fails."""

    def step(self, value: object) -> None:
        """Raise a KeyError."""
        raise KeyError(value)

    def finalize(self) -> None:
        """Return NULL."""


def register(connection: Any) -> None:
    """Register all of them, as a program does it: some look first what SQLite has."""
    there = {name for (name,) in connection.execute("SELECT name FROM pragma_function_list")}
    assert "upper" in there
    connection.create_function("title", 1, title, deterministic=True)
    connection.create_function("same", 1, same)
    connection.create_function("compute", 1, compute)
    connection.create_function("busy", 1, busy)
    connection.create_function("pause", 0, lambda: time.sleep(0.4))
    connection.create_function("fail", 1, fail)
    connection.create_function("crash", 1, crash)
    connection.create_function("leave", 1, leave)
    connection.create_aggregate("broken", 1, Broken)
    connection.create_window_function("joined", 1, Joined)
    connection.create_collation("backwards", backwards)


def register_search(connection: Any) -> None:
    """Register a `regexp` that is no regular expression."""
    connection.create_function("regexp", 2, operator.contains)
