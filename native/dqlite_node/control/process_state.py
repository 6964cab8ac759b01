"""Reads the state of a process from /proc, since only its parent can call `waitpid`."""

from __future__ import annotations

import os
import time
from contextlib import suppress

TIMEOUT = 10.0  #: seconds for the kernel to freeze or end a process
POLL_INTERVAL = 0.002  #: seconds
GONE = frozenset("ZX")  #: the states of a thread that has ended
FROZEN = frozenset("ZXTt")  #: the same, and those of a stopped thread


def is_in_state(pid: int, states: frozenset[str]) -> bool:
    """Return whether each thread of the process is in one of the states; True if none is seen."""
    folder = f"/proc/{pid}/task"
    threads = []
    with suppress(OSError):
        threads = os.listdir(folder)
    for thread in threads:
        with suppress(OSError), open(f"{folder}/{thread}/stat", "rb") as file:
            # The state follows the thread's name, which is in parentheses and may contain some.
            if file.read().rpartition(b") ")[2][:1].decode() not in states:
                return False
    return True


def wait_for_state(pid: int, states: frozenset[str]) -> None:
    """Wait until `is_in_state` is true, for at most `TIMEOUT` seconds."""
    deadline = time.monotonic() + TIMEOUT
    while not is_in_state(pid, states) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
