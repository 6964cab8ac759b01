"""The cluster client with which members join, and change each other's roles."""

from __future__ import annotations

from dqlite_dbapi import Client, NodeInfo
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_node.data.file_client import FileClient


class PeerClient(Client):
    """Does not wait for a new cluster's members to join: its calls are how they do that."""

    _waits_for_founding = False


class PollingClient(FileClient, PeerClient):
    """Keeps the connection over which it asks a member for its list; for one thread only."""

    def cluster(self, address: str | None = None) -> list[NodeInfo]:
        """See `Client`."""
        return super().cluster() if address is None else self._call(address, _current_members)


def _current_members(session: Session) -> Flow[list[NodeInfo]]:
    """Ask for the leader, too: the session knows only who led when it was opened."""
    leader = yield from membership.leader(session)
    members = yield from membership.cluster(session)
    return [NodeInfo(*member, member.address == leader.address) for member in sorted(members)]
