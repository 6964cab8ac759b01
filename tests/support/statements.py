"""Waits for a statement that another thread is about to send."""

from __future__ import annotations

from typing import Any

from dqlite_dbapi import Client
from tests.support.waiting import wait_until


def wait_until_running(connection: Any) -> None:
    """Wait until the leader lists a statement of this connection as running."""

    def is_listed() -> bool:
        number = connection.executor.session.number
        return any(each.session == number for each in client.inspect().statements)

    with Client(connection.options) as client:
        wait_until(is_listed, pause=0.05)
