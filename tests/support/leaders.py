"""Changes a cluster's leader, and waits for its followers."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from dqlite_dbapi import Client, Error
from tests.support.pools import wait_until


def change_leader(addresses: Sequence[str]) -> None:
    """Let another of these members lead. It keeps no log for a member that was behind before."""
    with Client(addresses) as client:
        old = client.leader()
        other = next(m for m in client.cluster() if m.address in addresses and m.address != old)

        def has_changed() -> bool:
            with suppress(Error):  # on a busy machine a transfer can take too long
                client.transfer(other.id)
            return client.leader() != old

        wait_until(has_changed, 60)


def wait_until_level(addresses: Sequence[str]) -> None:
    """Wait until each of these members has the entries that their leader has now."""
    with Client(addresses, timeout=60) as client:
        last = client.inspect().entries
        wait_until(lambda: all(client.inspect(each).entries >= last for each in addresses), 60)
