"""Looks at the named locks that a leader keeps."""

from __future__ import annotations

import json
from typing import Any

from tests.support.pools import wait_until


def claims(observer: Any) -> list[dict[str, Any]]:
    """Return who holds and who awaits the locks of the database of a driver's connection."""
    found: list[dict[str, Any]] = json.loads(
        observer.execute("SELECT dqlite_locks()").fetchone()[0]
    )
    return found


def wait_for_waiters(observer: Any, count: int) -> None:
    """Wait until exactly so many connections wait for a lock."""
    wait_until(lambda: sum(not claim["granted"] for claim in claims(observer)) == count)
