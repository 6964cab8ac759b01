"""Changes a cluster's leader, and waits for its followers."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, suppress
from typing import Any
from unittest.mock import patch

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_transfer
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

#: Options for members whose leader has to stay: they elect another after 4.5 to 9 s of silence.
PATIENT: dict[str, Any] = {"network_latency_ms": 300}
#: For members that also have to elect: after 1.5 to 3 s, so that a busy machine causes no election.
STEADY: dict[str, Any] = {"network_latency_ms": 100}


def change_leader(addresses: Sequence[str]) -> None:
    """Let another of these members lead."""
    with Client(addresses) as client:
        old = client.leader()
        other = next(m for m in client.cluster() if m.address in addresses and m.address != old)

        def has_changed() -> bool:
            with suppress(Error):  # on a busy machine a transfer can take too long
                client.transfer(other.id)
            return client.leader() != old

        wait_until(has_changed, 60)


def no_handover_wait() -> AbstractContextManager[object]:
    """Let the transfers in a block skip the wait for open transactions and statements."""
    return patch.object(membership, "encode_transfer", lambda target, _: encode_transfer(target, 0))


def transfer_at_once(addresses: Sequence[str], member_id: int) -> None:
    """Make a member the leader, whatever is open."""
    with Client(addresses) as client, no_handover_wait():
        client.transfer(member_id)


def renew_lease(leader: str) -> None:
    """Give a leader a new lease, before its followers are frozen.

    It then runs statements for four fifths of their election timeout, and for 4 s at most. To keep
    commits waiting for longer, let the followers' logs hang instead.
    """
    with RawClient(leader, MEMBERS_DATABASE) as client:
        client.send(Request.LINEARIZABLE_QUERY, 0, "SELECT 1", ())
        client.read()


def wait_until_level(addresses: Sequence[str], seconds: float = 60) -> None:
    """Wait until each of these members has the entries that their leader has now."""
    with Client(addresses, timeout=60) as client:
        last = client.inspect().entries

        def are_level() -> bool:
            with suppress(Error):  # a member that copies files ends its connections
                return all(client.inspect(each).entries >= last for each in addresses)
            return False

        wait_until(are_level, seconds)


def wait_for_tokens(addresses: Sequence[str]) -> None:
    """Wait until each of these voters of a new cluster has written its token.

    Members do so soon after they have joined, and then write nothing of their own for an hour.
    While such a write lacks its majority, no new database can be opened.
    """

    def count() -> int:
        with (
            suppress(Error),  # also before the table is there
            closing(connect(addresses, MEMBERS_DATABASE)) as connection,
        ):
            return connection.execute("SELECT count(*) FROM token").fetchone()[0]
        return 0

    wait_until(lambda: count() >= len(addresses), 60)
