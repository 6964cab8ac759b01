"""Compares a member's copy with those of the others, again and again.

Each member compares for itself, and acts only on what it has found about its own copy.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from dqlite_dbapi import Client, Role, Verification
from dqlite_dbapi.protocol.verification import name_databases
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.data.finding import Finding, read_finding, write_finding
from dqlite_node.data.replacement import Replacement
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

FIRST_INTERVAL, INTERVAL = 3.0, 15.0  #: seconds before a comparison, on average
LEADER_TIMEOUT = 2.0  #: seconds
TIMEOUT = 600.0  #: seconds for a comparison, which may read 1 GB for each TB of the databases

_SPARE = (
    "its copy differed from others before it became a spare, and spares are not compared: make"
    " it a standby to have it compared again (docs/how-to/verify.md)"
)

_log = get_logger("dqlite_node")


def conclude(found: Verification, address: str, voters: set[str], before: Finding) -> Finding:
    """Return what a comparison means for the member at `address`; `before` if it shows nothing."""
    if address not in found.compared:
        return before
    own = found.differing.get(address)
    reason = own and f"its copy differs from a majority of the voters in {name_databases(own)}"
    if found.undecided:
        # A new copy would be a second vote for whatever its source has in those databases.
        groups = (group for each in found.undecided.values() for group in each if address in group)
        is_outsider = any(map(voters.isdisjoint, groups))
        is_withheld = bool(reason) or is_outsider
        return Finding(found.describe_undecided(), is_withheld, None, True, before.abstains)
    if reason:
        sources = tuple(each for each in found.compared if each not in found.differing)
        if sources:
            return Finding(reason, True, Replacement(reason, sources))
        # If all of them withheld their copies, nobody could make a backup.
        return Finding(
            f"{reason}, but every member's copy differs in some database, so nothing is replaced:"
            " see docs/how-to/verify.md"
        )
    is_confirmed = len(voters.intersection(found.compared)) >= max(len(voters) // 2 + 1, 2)
    if not found.skipped:
        return Finding()
    # The voter that differed may be the one that is away, and the one that agrees only a new copy.
    is_open = before.is_undecided and not voters.isdisjoint(found.skipped)
    return Finding(abstains=before.abstains) if is_confirmed and not is_open else before


class Verifier:
    """Compares in a thread of its own, while `is_running` says so. `finding` is the last result."""

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        is_running: Callable[[], bool],
        stopping: threading.Event,
    ) -> None:
        """`settings` and `members` are those of the member. `stopping` ends the thread."""
        self._directory = Path(settings.data_dir)
        self.finding = self._stored = read_finding(self._directory)
        self._settings = settings
        self._members = members
        self._is_running = is_running
        self._lock = threading.Lock()
        self._copies = 0  # that the member has taken
        self._interval = FIRST_INTERVAL
        self._task = PeriodicTask(
            "verifier",
            self._step,
            lambda _: self._pause(),
            log_prefix=f"member {settings.address} cannot compare copies",
            stopping=stopping,
        )

    def start(self) -> None:
        """Begin to compare."""
        self._task.start(self._pause())

    @contextmanager
    def changing_data(self) -> Iterator[None]:
        """Let the block replace the member's data, of which a running comparison says nothing."""
        with self._lock:
            try:
                yield
            finally:
                self.finding = self._stored = read_finding(self._directory)
                self._copies += 1

    def _step(self) -> float:
        if self._is_running():
            self._compare()
            self._interval = INTERVAL
        return self._pause()

    def _pause(self) -> float:
        return self._interval * random.uniform(0.8, 1.2)  # noqa: S311

    def _compare(self) -> None:
        address, members, copies = self._settings.address, self._members, self._copies
        if not members.addresses:
            self._keep(Finding(), copies)
            return
        if any(each.address == address and each.role == Role.SPARE for each in members.members):
            if self.finding.trouble and self.finding.replacement is None:
                self._keep(self.finding._replace(trouble=_SPARE), copies)
            return
        addresses = members.preferred(address, *members.addresses)
        with Client(addresses, timeout=LEADER_TIMEOUT, **self._settings.client_options) as client:
            found = client.verify(TIMEOUT, quick=True)
            if found.has_differences:  # a member may have kept the sum of a page that is mended now
                found = client.verify(TIMEOUT)
            if members.is_other_cluster(listed := client.cluster()):
                return
        voters = {each.address for each in listed if each.role == Role.VOTER}
        finding = conclude(found, address, voters, self.finding)
        self._keep(finding, copies, found.entry)

    def _keep(self, finding: Finding, copies: int, entry: int | None = None) -> None:
        """Make `finding` the member's, unless it has taken another copy since it had `copies`.

        `entry`: where the copies were compared, if they were; new trouble is logged then.
        """
        with self._lock:
            if copies != self._copies:
                return
            if entry is not None and finding.trouble not in ("", self.finding.trouble):
                address = self._settings.address
                _log.error("member %s, at entry %d: %s", address, entry, finding.trouble)
            self.finding = finding
            if finding != self._stored:
                write_finding(self._directory, finding)
                self._stored = finding
