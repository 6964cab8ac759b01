"""The interface through which flows use a node store; `nodestore` implements it."""

from __future__ import annotations

from typing import Protocol

from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.responses import ListedMember


class MemberView(Protocol):
    """The known members of a cluster, and the order in which to try them."""

    seeds: tuple[str, ...]  #: the addresses that the program has named
    members: tuple[ListedMember, ...]
    preferred: str  #: the address from `prefer`, until it is confirmed as the leader or fails

    @property
    def leader(self) -> str:
        """The address of the last known leader, or ""."""

    def prefer(self, address: str) -> None:
        """Ask `address` first."""

    def candidates(self) -> tuple[str, ...]:
        """Addresses to ask, the likeliest leader first."""

    def learn(self, session: Session) -> None:
        """Record the leader and the members that a session with the leader has reported."""

    def forget(self, address: str, *, is_slow: bool = False) -> None:
        """Stop asking `address` first; ask it last of all if it `is_slow`."""
