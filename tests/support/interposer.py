"""Lets single calls of members to the system fail, by a library that is loaded before all others.

| fault | argument | what happens |
|---|---|---|
| `kill at removal` | n | SIGKILL, before the process removes its n-th closed segment |
| `hanging log` | a pid | writes of this process to its log do not end |
| `slow log` | milliseconds | each write to a log takes a random time up to that |
| `stall after answer` | a port | a thread that has written to the client with this port hangs |
| `no aio` | an errno | the kernel gives no new context for asynchronous I/O |
| `bad sectors` | a path | reads of this file fail |
| `clock ahead` | seconds | the time of day is wrong by so much |
| `clock of PID` | seconds | the same, for one process |
| `no memory` | bytes | `realloc` fails for exactly this size |
| `no tasks` | a pid | this process has no memory to give work to another thread |
| `no descriptor` | a path | `open` of this file fails with EMFILE |
| `counted ids` | a path | this file grows by a byte with each call of `gettid` or `getpid` |
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.compiler import CC


class Interposer:
    """Give `launcher` to the members, and cause a fault in a `with` block."""

    def __init__(self, folder: Path) -> None:
        """Compile the library in an empty folder."""
        self._folder = folder
        library = folder / "interposer.so"
        source = Path(__file__).with_suffix(".c")
        flags = ["-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
        subprocess.run([CC, *flags, source, "-o", library, "-ldl"], check=True)
        preload = f"{os.environ.get('LD_PRELOAD', '')} {library}"  # a sanitizer has to be first
        self.launcher = ("env", f"LD_PRELOAD={preload}", f"INTERPOSER={folder}")

    @contextmanager
    def __call__(self, fault: str, argument: object) -> Iterator[None]:
        """Cause one of the faults of the table."""
        (self._folder / fault).symlink_to(str(argument))
        try:
            yield
        finally:
            (self._folder / fault).unlink()
