"""Reads the leader's statistics on concurrent transactions (protocol.md, 2.9)."""

from __future__ import annotations

from typing import NamedTuple

from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import read_counters
from dqlite_dbapi.protocol.session import Session

_COUNTS = "SELECT dqlite_concurrent()"


class Concurrency(NamedTuple):
    """The transactions with `begin="concurrent"` at one member.

    Current values: `parked` transactions have released the write lock while they wait for their
    clients. The records and parked pages of all open transactions take `record_bytes` of memory.

    Counted since the member's start: `replays` of parked transactions, their `replayed_statements`,
    and `conflicts`, which are transactions that have failed because of another one.
    """

    parked: int
    record_bytes: int
    replays: int
    replayed_statements: int
    conflicts: int

    @property
    def is_used(self) -> bool:
        """Whether a transaction is parked, or has been replayed."""
        return bool(self.parked or self.replays)

    def describe(self) -> str:
        """Return for example `3 parked; 1,200 replays and 4 conflicts since the leader's start`."""
        return (
            f"{self.parked:,} parked; {self.replays:,} replays and {self.conflicts:,} conflicts"
            " since the leader's start"
        )


def read(session: Session) -> Flow[Concurrency | None]:
    """Return the member's counters, or None if it does not support concurrent transactions."""
    what = "counts of concurrent transactions"
    counters = yield from read_counters(session, _COUNTS, Concurrency._fields, what)
    return None if counters is None else Concurrency(*counters)
