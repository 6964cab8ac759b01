"""Tells a request that takes long from one that has stopped.

A member sends nothing until a COMMIT has ended, which takes minutes for gigabytes. So when the time
for the answer is over, the driver asks on another socket whether the work goes on. From then on it
asks once a second, and `timeout` counts from the last progress.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol import commits, membership
from dqlite_dbapi.protocol.commits import LargeCommit
from dqlite_dbapi.protocol.effects import Flow, Open
from dqlite_dbapi.protocol.session import Session

#: Seconds for the member to tell: at least, and at most.
_SHORTEST_LOOK, _LONGEST_LOOK = 0.25, 1.0

Listener = Callable[[LargeCommit], object]


class RequestProgress:
    """What is known about the progress of one request."""

    def __init__(self, session: Session, *, counts_running: bool) -> None:
        """`counts_running`: it is progress, too, that the statement itself still runs."""
        self._session = session
        self._counts_running = counts_running
        self._commits: tuple[LargeCommit, ...] = ()
        self._moved_at = -math.inf  # monotonic

    @property
    def has_moved(self) -> bool:
        """Whether any progress was seen."""
        return self._moved_at > -math.inf

    def look(self, timeout: float, give_up: float, listener: Listener | None) -> Flow[float]:
        """Return the seconds for which to wait on, at most until `give_up` (monotonic).

        Run this on a socket of its own. `listener` hears how far a large COMMIT is.
        """
        own = None
        with suppress(Error):  # the wait ends in its time, unless a later look succeeds
            own = yield from self._ask(min(max(timeout / 4, _SHORTEST_LOOK), _LONGEST_LOOK))
        if own is not None and listener is not None:
            listener(own)
        return min(self._moved_at + timeout, give_up) - time.monotonic()

    def _ask(self, patience: float) -> Flow[LargeCommit | None]:
        address, number = self._session.address, self._session.number
        session = Session(address, time.monotonic, patience)
        yield Open(address, patience)
        yield from session.open(None, lists=False)
        if self._counts_running:
            running = (yield from membership.inspect(session)).statements
            if any(each.session == number for each in running):
                self._moved_at = time.monotonic()
                return None
        # Large COMMITs take turns, so the progress of one is that of all which wait for it.
        found = tuple((yield from commits.under_way(session)))
        own = next((each for each in found if each.session == number), None)
        if own is not None and found != self._commits:
            self._commits, self._moved_at = found, time.monotonic()
        return own
