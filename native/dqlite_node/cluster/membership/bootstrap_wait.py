"""Makes applications wait until a new cluster has its voters.

The bootstrap member is the only voter at first, so it would acknowledge commits that no other
machine has. The others need not wait: one of them can lead only as a second voter, and then each
commit has two copies.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from pathlib import Path

from dqlite_dbapi import NodeInfo, Role
from dqlite_dbapi.protocol.profile import NOT_SERVING_YET, Profile
from dqlite_dbapi.util.durable import clear_flag, write_file
from dqlite_node.addresses import same
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership.fencing import Answers
from dqlite_node.cluster.membership.shared_settings import first_voters
from dqlite_node.data.directory.file_names import FIRST_VOTERS_FILE
from dqlite_node.errors import NodeStartError
from dqlite_node.settings import Settings

MAX_JOIN_WAIT = 5.0  #: seconds for the other listed members, once the cluster has its voters
WARN_AFTER = 10.0  #: seconds


def read_first_voters(directory: Path) -> tuple[int, int] | None:
    """Return the waiting member's id and voter target.

    Raises NodeStartError if the file is damaged.
    """
    path = directory / FIRST_VOTERS_FILE
    try:
        stored_id, voters = map(int, path.read_text().split())
    except FileNotFoundError:
        return None
    except ValueError:
        hint = "delete it, once the other members have joined"
        raise NodeStartError(f"{path} is damaged", hint=hint) from None
    return stored_id, voters


class BootstrapWait:
    """Tracks which members the bootstrap member still waits for. The wait survives a restart."""

    def __init__(self, settings: Settings, members: MemberList) -> None:
        """Only the given list counts, since a shorter one or `bootstrap=True` ends the wait."""
        self._settings = settings
        self._listed_voters = first_voters(settings, settings.others)
        self._members = members
        self._path = Path(settings.data_dir, FIRST_VOTERS_FILE)
        self._voters = 0  # that it waits for
        self._deadline = math.inf  # for members that are not needed as voters (monotonic)
        self._since = 0.0
        self.reason = ""  #: for whom it waits; "" if it does not
        self.is_late = False  #: whether that takes longer than usual

    def load(self, member_id: int) -> None:
        """Resume the wait of this member's last run, if any.

        Raises NodeStartError for a damaged file.
        """
        if (stored := read_first_voters(self._path.parent)) is None:
            return
        stored_id, voters = stored
        if stored_id != member_id or self._settings.bootstrap:  # a recovery gives a new id
            self._end()
        else:
            self._wait_for(min(voters, self._listed_voters or voters))

    def begin(self, member_id: int, poll_peers: Callable[[], Answers]) -> None:
        """Call this before the member bootstraps a cluster."""
        if self._settings.bootstrap or not self._settings.others:
            return

        # A member that joins as a spare never becomes a voter by itself.
        counts = [each.first_voters for each in poll_peers().values() if isinstance(each, Profile)]
        voters = min(filter(None, (self._listed_voters, *counts)))
        write_file(self._path, f"{member_id} {voters}\n".encode())
        self._wait_for(voters)

    def update(self) -> None:
        """End the wait if it is over; call it when the leader has just listed the members."""
        if not self.reason:
            return

        members = self._members.members
        voters = sum(each.role == Role.VOTER for each in members)
        others = self._settings.others
        missing = [a for a in others if not any(same(a, each.address) for each in members)]

        if voters >= self._voters:
            self._deadline = min(self._deadline, time.monotonic() + MAX_JOIN_WAIT)
        is_complete = voters >= self._voters and (not missing or time.monotonic() > self._deadline)
        if is_complete or self._has_served(members):
            self._end()
        else:
            self._set_reason(missing)

    def _has_served(self, members: list[NodeInfo]) -> bool:
        """Whether another member has led, and so has let applications in."""
        address = self._settings.address
        if any(each.is_leader and each.address != address for each in members):
            return True
        return bool(self._members.client().databases(address))

    def _wait_for(self, voters: int) -> None:
        self._voters = voters
        self._since = time.monotonic()
        self._set_reason(list(self._settings.others))

    def _set_reason(self, missing: list[str]) -> None:
        awaited = f"{', '.join(missing)} to join" if missing else f"{self._voters} voters"
        self.is_late = time.monotonic() > self._since + WARN_AFTER
        hint = "; to serve without that, start this member once with bootstrap=True (--bootstrap)"
        reason = f"{NOT_SERVING_YET}: it is waiting for {awaited}"
        self.reason = reason + hint if self.is_late else reason

    def _end(self) -> None:
        clear_flag(self._path)
        self.reason = ""
