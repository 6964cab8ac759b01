"""Decides when a running member may stop to take a new copy: alone, and if the quorum holds.

A member first announces in its profile that it is about to stop, and then reads those of the
others. So of two that want to at the same moment, at least one sees the other, and waits.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable
from pathlib import Path

from dqlite_dbapi import Client, Profile, Role
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.succession import Answers
from dqlite_node.data.base import Base
from dqlite_node.data.directory import MIB, disk_space, folder_size
from dqlite_node.data.replacement import (
    Replacement,
    damaged_mark,
    read_replacement,
    write_replacement,
)
from dqlite_node.settings import Settings

RETRY = 2.0  #: seconds between two attempts, on average
HEALTH_TIMEOUT = 2.0  #: seconds
#: Seconds for which a silent member is waited for: it may be stopping to take a copy just now.
SILENCE_TIMEOUT = 5.0
DAMAGE_TIMEOUT = 5.0  #: seconds in which damage may pass, as when the base writes over it


class Replacer:
    """For one member.

    `pending`: it has given up its data for this reason, and libdqlite must not run; else None.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        announce: Callable[[bool], None],
        ask: Callable[[], Answers],
    ) -> None:
        """`announce` sets `Profile.is_replacing`. `ask` returns the profiles of the others."""
        self._directory = Path(settings.data_dir)
        self.pending = read_replacement(self._directory)
        if self.pending is None and members.addresses:
            self.pending = damaged_mark(self._directory)
        self._obstacle = ""
        self._settings = settings
        self._members = members
        self._announce = announce
        self._ask = ask
        self._next_attempt = 0.0  # monotonic, as the next two
        self._wanted_since = self._silent_since = math.inf
        if self.pending is not None:
            announce(True)

    @property
    def trouble(self) -> str:
        """What the member does about its need for a copy; "" without one."""
        if self.pending is not None:
            sources = " or ".join(self.pending.sources) or "another member"
            return f"{self.pending.reason}; it serves nothing until it has a copy from {sources}"
        return self._obstacle and f"it is waiting to take a new copy: {self._obstacle}"

    def begin(self, wanted: Replacement | None) -> bool:
        """Give up the member's data if that is `wanted` and its turn; return whether it has.

        Call it again and again. Raises OSError.
        """
        now = time.monotonic()
        if wanted is None or not self._members.addresses:
            self.end()
            return False
        self._wanted_since = min(self._wanted_since, now)
        is_certain = wanted.differs or now > self._wanted_since + DAMAGE_TIMEOUT
        if not is_certain or now < self._next_attempt:
            return False
        self._announce(True)
        try:
            self._obstacle = self._missing_space() or self._other_copy() or self._missing_quorum()
            if not self._obstacle:
                write_replacement(self._directory, wanted)
                self.pending = wanted
        finally:
            self._announce(self.pending is not None)
            self._next_attempt = time.monotonic() + RETRY * random.uniform(0.5, 1.5)  # noqa: S311
        return self.pending is not None

    def end(self) -> None:
        """Note that the member has its new copy, or needs none."""
        if self.pending is not None:
            self._announce(False)
        self.pending, self._obstacle = None, ""
        self._wanted_since = self._silent_since = math.inf

    def _missing_space(self) -> str:
        """Without room for the copy, the member would stay away and keep others from their turn."""
        space = disk_space(self._directory, self._settings.min_free)
        size = folder_size(Base(self._directory).folder)
        if space.free - space.limit >= size:
            return ""
        return f"the copy needs about {size / MIB:,.0f} MiB of free disk space above min_free"

    def _other_copy(self) -> str:
        listed = {each.address for each in self._members.members if each.role != Role.SPARE}
        answers = self._ask()
        for address, answer in answers.items():
            if isinstance(answer, Profile) and answer.is_replacing:
                return f"{address} takes a new copy first"
        silent = [a for a, each in answers.items() if a in listed and not isinstance(each, Profile)]
        now = time.monotonic()
        self._silent_since = min(self._silent_since, now) if silent else math.inf
        is_awaited = bool(silent) and now < self._silent_since + SILENCE_TIMEOUT
        return f"{silent[0]} does not answer" if is_awaited else ""

    def _missing_quorum(self) -> str:
        address = self._settings.address
        addresses = self._members.preferred(address, *self._members.addresses)
        with Client(addresses, **self._settings.client_options) as client:
            health = client.health(HEALTH_TIMEOUT)
        if health.leader is None:
            return "the cluster has no leader"
        # One that waits for its own turn takes no part in the sense of `health`, but it votes.
        others = sum(
            each.role == Role.VOTER and each.address != address and each.follows == health.leader
            for each in health.members
        )
        return "" if others >= health.quorum else "the cluster would have no quorum without it"
