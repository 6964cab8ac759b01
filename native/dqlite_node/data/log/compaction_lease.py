"""Prevents log compaction while a running member's files are read."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from dqlite_dbapi import Client, Error, Timeout
from dqlite_dbapi.protocol.member_queries import DONE, LEASE, new_lease


@contextmanager
def log_lease(client: Client, address: str) -> Iterator[None]:
    """Hold a lease on a member's log during the block, and release it however the block ends.

    Raises the client's errors at the beginning only: a lease that cannot be ended expires.
    """
    number = new_lease()
    is_silent = False
    client.read_file(address, LEASE, number, number + 1, bytes)
    try:
        yield
    except Timeout as error:
        is_silent = error.address == address
        raise
    finally:
        if not is_silent:  # or the caller would wait for it a second time
            with suppress(Error):
                client.read_file(address, DONE, number, number + 1, bytes)
