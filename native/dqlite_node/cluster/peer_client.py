"""The cluster client with which members join, and change each other's roles."""

from __future__ import annotations

from dqlite_dbapi import Client


class PeerClient(Client):
    """Does not wait for a new cluster's members to join: its calls are how they do that."""

    _waits_for_founding = False
