"""Helpers for the tests of the pools."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from typing import Any


def count_rows(pool: Any) -> int:
    """Return the number of rows in the table `t`."""
    with pool.connection() as connection:
        return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def wait_until(
    condition: Callable[[], object],
    seconds: float = 30.0,
    pause: float = 0.005,
    failure: object = "the condition did not come true",
) -> None:
    """Wait until `condition()` is true, for at most so many seconds.

    `failure` is the message of the AssertionError; a function is called for it. A long wait pauses
    for up to 50 ms, since many conditions keep members busy.
    """
    begun = time.monotonic()
    while not condition():
        waited = time.monotonic() - begun
        assert waited < seconds, failure() if callable(failure) else failure
        time.sleep(max(pause, min(waited / 20, 0.05)) if pause else 0)


def sockets() -> int:
    """Return how many sockets this process has open."""
    found = 0
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            found += os.readlink(f"/proc/self/fd/{number}").startswith("socket:")
    return found
