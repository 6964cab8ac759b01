"""Reads a member's counters of replication traffic (protocol.md, 2.5)."""

from __future__ import annotations

from typing import NamedTuple

from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import read_counters
from dqlite_dbapi.protocol.session import Session

_REPLICATION = "SELECT dqlite_replication()"


class Replication(NamedTuple):
    """A member's replication traffic since its start.

    As the leader, to all followers together: `sent_bytes` of log entries and heartbeats, before
    encryption; `sent_deltas` are entries of which it sent only the changed blocks.

    As a follower: `rebuilds` are entries that it rebuilt from such deltas, and `failed_rebuilds`
    those that the leader had to send again in full.
    """

    sent_bytes: int
    sent_deltas: int
    rebuilds: int
    failed_rebuilds: int


def read(session: Session) -> Flow[Replication | None]:
    """Return the member's counters, or None if it is too old to report them."""
    what = "replication counters"
    counters = yield from read_counters(session, _REPLICATION, Replication._fields, what)
    return None if counters is None else Replication(*counters)
