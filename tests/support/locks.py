"""Looks at the named locks and the write locks that a leader keeps."""

from __future__ import annotations

import json
from contextlib import closing
from typing import Any

import pytest

from dqlite_dbapi import Busy, Connection, connect
from tests.support.waiting import wait_until


def claims(observer: Any) -> list[dict[str, Any]]:
    """Return who holds and who awaits the locks of the database of a driver's connection."""
    found: list[dict[str, Any]] = json.loads(
        observer.execute("SELECT dqlite_locks()").fetchone()[0]
    )
    return found


def wait_for_waiters(observer: Any, count: int) -> None:
    """Wait until exactly so many connections wait for a lock."""
    wait_until(lambda: sum(not claim["granted"] for claim in claims(observer)) == count)


def write_lock_error(connection: Connection[Any]) -> Busy:
    """Return the error of another writer of this database, which must find it locked."""
    hasty = connect(connection.options, busy_timeout=0.1, autocommit=True)
    with closing(hasty), pytest.raises(Busy) as caught:
        hasty.execute("CREATE TABLE locked_out (id)")
    return caught.value
