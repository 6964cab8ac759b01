"""Schedules a resync, which replaces all of a member's data with a copy from a peer.

A running member copies while it goes on voting, as one that lags does, and stops only to exchange
the files. So it needs no agreement with the other members.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from pathlib import Path

from dqlite_dbapi import Error
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.resync_request import (
    ResyncRequest,
    clear_resync,
    read_resync,
    resync_for_bad_record,
    write_resync,
)
from dqlite_node.periodic import reason_of
from dqlite_node.settings import Settings

MIN_PAUSE = 1.0  #: seconds between two attempts, at first
MAX_PAUSE = 60.0  #: the pause doubles up to this
DAMAGE_TIMEOUT = 5.0  #: seconds in which damage may pass, as when a checkpoint overwrites it


class Resync:
    """Tracks whether one member needs a resync, and retries it with backoff.

    `pending`: the request for which it has abandoned its data, so libdqlite must not run; or None.
    """

    def __init__(
        self, settings: Settings, members: MemberList, replace: Callable[[ResyncRequest], None]
    ) -> None:
        """`replace` makes one attempt, in which it calls `abandon_data` and `end`."""
        self._directory = Path(settings.data_dir)
        self.pending = read_resync(self._directory)
        if self.pending is None and members.addresses:
            self.pending = resync_for_bad_record(self._directory)

        self._members = members
        self._replace = replace
        self._failure = ""  # why the last attempt has failed
        self._pause = MIN_PAUSE
        self._next_attempt = 0.0  # monotonic
        self._needed_since = math.inf  # monotonic

    @property
    def trouble(self) -> str:
        """The state of the resync as a message; "" if none is needed."""
        if self.pending is None:
            return f"it is waiting to take a new copy: {self._failure}" if self._failure else ""
        sources = " or ".join(self.pending.sources) or "another member"
        cause = f": {self._failure}" if self._failure else ""
        return f"{self.pending.reason}; it serves nothing until it has a copy from {sources}{cause}"

    def tick(self, request: ResyncRequest | None, *, is_serving: bool) -> None:
        """Attempt a resync if one is pending or requested, and the backoff has expired."""
        now = time.monotonic()
        request = self.pending or request
        if request is None or not self._members.addresses:
            if self.pending is None and self._needed_since < now:  # the damage has passed
                clear_resync(self._directory)
            self._failure = ""
            self._needed_since = math.inf
            if now > self._next_attempt + MAX_PAUSE:  # not sooner, or a bad disk copies nonstop
                self._pause = MIN_PAUSE
            return

        self._needed_since = min(self._needed_since, now)
        may_pass = is_serving and not request.differs and now < self._needed_since + DAMAGE_TIMEOUT
        if may_pass or now < self._next_attempt:
            return

        self._failure = ""
        try:
            if is_serving and not request.differs:  # it could not start again with a damaged log
                write_resync(self._directory, request)
            self._replace(request)
        except (Error, OSError) as error:
            self._failure = reason_of(error)
        finally:
            self._next_attempt = time.monotonic() + self._pause
            self._pause = min(2 * self._pause, MAX_PAUSE)

    def abandon_data(self, request: ResyncRequest) -> None:
        """Keep libdqlite from running on the old data again, even after a restart.

        Raises OSError if the request cannot be stored.
        """
        write_resync(self._directory, request)
        self.pending = request

    def end(self) -> None:
        """Note that the member has its new copy."""
        self.pending = None
        self._needed_since = math.inf
