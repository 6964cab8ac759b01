"""Reads the progress of large COMMITs, which the leader sends in chunks (protocol.md, 2.5)."""

from __future__ import annotations

import json
from typing import NamedTuple

from dqlite_dbapi.errors import NotSupportedError, ProtocolViolation
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.member_queries import read_value
from dqlite_dbapi.protocol.session import Session

_COMMITS = "SELECT dqlite_commits()"
_MB = 10**6


class LargeCommit(NamedTuple):
    """A large COMMIT that the leader is sending to the other members in chunks.

    `session`: the number of the client's connection. `size`: the transaction's size in bytes.
    `sent`: how many of them the leader has sent.
    """

    session: int
    database: str
    sent: int
    size: int

    def describe(self) -> str:
        """Return the progress, such as `1,200.0 of 3,000.0 MB (40 %)`."""
        percent = 100 * self.sent // max(self.size, 1)
        return f"{self.sent / _MB:,.1f} of {self.size / _MB:,.1f} MB ({percent} %)"


def in_progress(session: Session) -> Flow[tuple[LargeCommit, ...]]:
    """Return the member's running large COMMITs, or none if it is too old to report them."""
    try:
        listed = json.loads((yield from read_value(session, _COMMITS)))
        return tuple(
            LargeCommit(int(number), str(database), int(sent), int(size))
            for number, database, sent, size in listed
        )
    except NotSupportedError:
        return ()
    except ValueError, TypeError, OverflowError, RecursionError:
        reason = "the member sent a list of commits that cannot be read"
        raise ProtocolViolation(reason, address=session.address) from None
