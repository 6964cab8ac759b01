"""Helpers for the tests of the pools."""

from __future__ import annotations

import contextlib
import os
from typing import Any


def count_rows(pool: Any) -> int:
    """Return the number of rows in the table `t`."""
    with pool.connection() as connection:
        return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def sockets() -> int:
    """Return how many sockets this process has open."""
    found = 0
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            found += os.readlink(f"/proc/self/fd/{number}").startswith("socket:")
    return found
