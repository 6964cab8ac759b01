"""Distinguishes a slow request from a stalled one.

A member sends nothing until a COMMIT ends, which takes minutes for gigabytes. So when the response
is overdue, the driver asks on another socket whether the work is still advancing. From then on it
polls once a second, and `timeout` counts from the last progress.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol import commits, member_queries
from dqlite_dbapi.protocol.commits import LargeCommit
from dqlite_dbapi.protocol.effects import Flow, Open
from dqlite_dbapi.protocol.session import Session

#: Bounds on the timeout of one poll, in seconds.
_MIN_POLL_TIME = 0.25
_MAX_POLL_TIME = 1.0

Listener = Callable[[LargeCommit], object]


class RequestProgress:
    """Tracks the progress of one request."""

    def __init__(self, session: Session, *, counts_running: bool, counts_starts: bool) -> None:
        """Begin without any progress.

        `counts_running`: a statement that is still running counts as making progress.
        `counts_starts`: the start of each of the request's statements does.
        """
        self._session = session
        self._counts_running = counts_running
        self._counts_starts = counts_starts
        self._commits: tuple[LargeCommit, ...] = ()
        self._advanced_at = -math.inf  # monotonic

    @property
    def has_advanced(self) -> bool:
        """Whether any progress was seen."""
        return self._advanced_at > -math.inf

    def poll(self, timeout: float, deadline: float, listener: Listener | None) -> Flow[float]:
        """Return the seconds to keep waiting, at most until `deadline` (monotonic).

        Run this on a separate socket. `listener` is called with the progress of a large COMMIT.
        """
        commit = None
        with suppress(Error):  # the request times out as usual, unless a later poll succeeds
            commit = yield from self._probe(min(max(timeout / 4, _MIN_POLL_TIME), _MAX_POLL_TIME))
        if commit is not None and listener is not None:
            listener(commit)
        return min(self._advanced_at + timeout, deadline) - time.monotonic()

    def _probe(self, timeout: float) -> Flow[LargeCommit | None]:
        address = self._session.address
        number = self._session.number
        session = Session(address, time.monotonic, timeout)
        yield Open(address, timeout)
        yield from session.open(None, lists=False)

        if self._counts_running or self._counts_starts:
            for statement in (yield from member_queries.inspect(session)).statements:
                if statement.session == number:
                    age = 0 if self._counts_running else statement.seconds
                    self._advanced_at = time.monotonic() - age
                    return None

        # Large COMMITs run one at a time, so progress of one counts for all that wait behind it.
        active = tuple((yield from commits.in_progress(session)))
        commit = next((each for each in active if each.session == number), None)
        if commit is not None and active != self._commits:
            self._advanced_at = time.monotonic()
            self._commits = active
        return commit
