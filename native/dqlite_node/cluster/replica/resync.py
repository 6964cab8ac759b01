"""Knows whether a member needs a new copy in place of its data, and when to try for one.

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
    Replacement,
    damaged_mark,
    forget_replacement,
    read_replacement,
    write_replacement,
)
from dqlite_node.periodic import reason_of
from dqlite_node.settings import Settings

MIN_PAUSE, MAX_PAUSE = 1.0, 60.0  #: seconds between two attempts
DAMAGE_TIMEOUT = 5.0  #: seconds in which damage may pass, as when the base writes over it


class Replacer:
    """For one member.

    `pending`: it has given up its data for this reason, and libdqlite must not run; else None.
    """

    def __init__(
        self, settings: Settings, members: MemberList, replace: Callable[[Replacement], None]
    ) -> None:
        """`replace` makes one attempt, in which it calls `give_up_data` and `end`."""
        self._directory = Path(settings.data_dir)
        self.pending = read_replacement(self._directory)
        if self.pending is None and members.addresses:
            self.pending = damaged_mark(self._directory)
        self._members = members
        self._replace = replace
        self._obstacle = ""  # why the last attempt has failed
        self._pause = MIN_PAUSE
        self._next_attempt, self._wanted_since = 0.0, math.inf  # monotonic

    @property
    def trouble(self) -> str:
        """What the member does about its need for a copy; "" without one."""
        if self.pending is None:
            return self._obstacle and f"it is waiting to take a new copy: {self._obstacle}"
        sources = " or ".join(self.pending.sources) or "another member"
        why = self._obstacle and f": {self._obstacle}"
        return f"{self.pending.reason}; it serves nothing until it has a copy from {sources}{why}"

    def tick(self, wanted: Replacement | None, *, is_serving: bool) -> None:
        """Try to replace the member's data if that is pending or `wanted`, and it is time."""
        now, wanted = time.monotonic(), self.pending or wanted
        if wanted is None or not self._members.addresses:
            if self.pending is None and self._wanted_since < now:  # the damage has passed
                forget_replacement(self._directory)
            self._obstacle, self._wanted_since = "", math.inf
            if now > self._next_attempt + MAX_PAUSE:  # not sooner, or a bad disk copies nonstop
                self._pause = MIN_PAUSE
            return
        self._wanted_since = min(self._wanted_since, now)
        may_pass = is_serving and not wanted.differs and now < self._wanted_since + DAMAGE_TIMEOUT
        if may_pass or now < self._next_attempt:
            return
        self._obstacle = ""
        try:
            if is_serving and not wanted.differs:  # it could not start again with a damaged log
                write_replacement(self._directory, wanted)
            self._replace(wanted)
        except (Error, OSError) as error:
            self._obstacle = reason_of(error)
        finally:
            self._next_attempt = time.monotonic() + self._pause
            self._pause = min(2 * self._pause, MAX_PAUSE)

    def give_up_data(self, why: Replacement) -> None:
        """Keep libdqlite from running on the old data again, even after a restart; OSError."""
        write_replacement(self._directory, why)
        self.pending = why

    def end(self) -> None:
        """Note that the member has its new copy."""
        self.pending, self._wanted_since = None, math.inf
