"""Compares a member's copy with those of the others: after each start, and then regularly.

Each member compares for itself, and acts only on what it has found about its own copy.
"""

from __future__ import annotations

import math
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from dqlite_dbapi import Error, NodeInfo, Role, Verification
from dqlite_dbapi.protocol.verification import Scrub
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.peer_client import PeerClient
from dqlite_node.cluster.replica import copy_rules
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.copy_status import Finding, read_finding, write_finding
from dqlite_node.errors import ClusterError, NodeStartError
from dqlite_node.periodic import PeriodicTask, reason_of
from dqlite_node.settings import Settings

#: Seconds between two comparisons, on average. They double from the first to the second.
FIRST_INTERVAL, INTERVAL = 3.0, 15.0
MAX_WAIT = 5.0  #: seconds for the first comparison, from when the member leads or has caught up
POLL, RETRY = 0.01, 0.2  #: seconds between checks whether that can begin, and between attempts
MAX_REFUSAL = 30.0  #: seconds for which a suspect or slow leader refuses clients
MAX_AGE = 120.0  #: seconds without a comparison, after which the status warns
LEADER_TIMEOUT = 2.0  #: seconds
TIMEOUT = 600.0  #: seconds for a comparison, which may read 1 GB for each TB of the databases
#: Seconds to rule out damage: before a difference is reported, and before a copy is replaced.
SHORT_SCRUB, LONG_SCRUB = 2.0, 6 * 3600.0
_DISPUTE_ENDED = (
    "its copy is no longer disputed; unless you or a majority chose a copy, the leader's data has"
    " overwritten the difference, and may be the wrong data: check it, or restore a backup"
)

_log = get_logger("dqlite_node")


class Verifier:
    """Compares in a thread of its own, and keeps clients from a copy that must not serve them.

    `finding`: the last result. `is_awaited`: the member must not serve as leader before it has one.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        is_level: Callable[[], bool],
        publish: Callable[[Finding, bool, bool], None],
        stopping: threading.Event,
    ) -> None:
        """`is_level`: whether the member runs and has caught up.

        `publish` gets each finding, with `is_unchecked` and `refuses_clients`.
        """
        self._directory = Path(settings.data_dir)
        self._settings = settings
        self._members = members
        self._is_level = is_level
        self._publish = publish
        self._lock = threading.Lock()
        self._changes = 0  # of the member's data, other than by the log
        self._leads_since = math.inf  # monotonic
        self._task = PeriodicTask(
            "verifier",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} cannot compare copies",
            stopping=stopping,
        )
        self._load()

    def start(self) -> None:
        """Begin to compare."""
        self._task.start(0.0 if self.is_awaited else self._pause())

    @property
    def warning(self) -> str:
        """A sentence if the copy was not compared in time, else ""."""
        if self.is_awaited or time.monotonic() < self._compared_at + MAX_AGE:
            return ""
        when = "since its start" if self.is_unchecked else f"for over {MAX_AGE:g} s"
        why = self._obstacle or "the comparison is still running"
        return f"its copy has not been compared with the others {when}: {why}"

    @property
    def is_unchecked(self) -> bool:
        """Whether the copy has not been compared since the member started, or took it."""
        return math.isinf(self._compared_at)

    @property
    def refuses_clients(self) -> bool:
        """Whether the member opens no database if it leads."""
        return self.finding.is_withheld or self.is_awaited or self._is_in_doubt

    def review_leadership(self) -> bool:
        """Return whether the member should hand over its leadership now; call it regularly.

        One whose copy is only suspect serves if nobody has taken over after `MAX_REFUSAL`.
        """
        now, leads = time.monotonic(), libdqlite.leads()
        with self._lock:
            self._leads_since = min(self._leads_since, now) if leads else math.inf
            self._apply()
            gives_way = self.finding.is_suspect and self._is_in_doubt
            return leads and (self.finding.is_withheld or gives_way)

    @property
    def _is_in_doubt(self) -> bool:
        has_reason = self.finding.is_suspect or self._lacks_answers
        return has_reason and time.monotonic() < self._leads_since + MAX_REFUSAL

    @contextmanager
    def changing_data(self) -> Iterator[None]:
        """Let the block replace the member's data, of which a running comparison says nothing."""
        with self._lock:
            try:
                yield
            finally:
                self._changes += 1
                self._load()
        if self.is_awaited:
            self._task.wake()

    def abstain(self) -> None:
        """Note that the copy is about to get pages for which only their source vouches."""
        with self._lock:
            self._changes += 1
            self._store(self.finding._replace(abstains=True))

    def _load(self) -> None:
        self.finding = self._stored = read_finding(self._directory)
        # Without a base, all data comes from the log, whose entries Raft itself compares.
        self.is_awaited = len(self._members.ids) > 1 and _has_base(self._directory)
        self._compared_at = -math.inf if self.is_awaited else time.monotonic()
        self._lacks_answers = self.is_awaited  # no quorum has answered a comparison yet
        self._give_up = math.inf  # when the wait ends (monotonic)
        self._obstacle = ""  # why the last attempt has not compared the copy
        self._scrubbed: object = None  # the difference that is known to be no damage
        self._interval = FIRST_INTERVAL
        self._apply()

    def _apply(self) -> None:
        is_awaited = self.is_awaited or (self._is_in_doubt and not self.finding.is_withheld)
        libdqlite.restrict_copy(is_withheld=self.finding.is_withheld, is_awaited=is_awaited)
        self._publish(self.finding, self.is_unchecked, self.refuses_clients)

    def _store(self, finding: Finding) -> None:
        self.finding = finding
        self._apply()  # even if the disk is full
        if finding != self._stored:
            write_finding(self._directory, finding)
            self._stored = finding

    def _step(self) -> float:
        changes, leads = self._changes, libdqlite.leads()
        roles = {each.address: each.role for each in self._members.members}
        # The stored role is seconds old, and a spare that was promoted may be about to lead.
        has_log = leads or (self.is_awaited and libdqlite.lag() is not None)
        if not has_log and roles.get(self._settings.address) == Role.SPARE:
            voters = {address for address, role in roles.items() if role == Role.VOTER}
            self._keep(copy_rules.conclude_as_spare(voters, self.finding), changes)
            if not self.is_awaited:
                self._compared_at = time.monotonic()  # no comparison is due
        elif leads or self._is_level():
            is_final = False
            try:
                is_final = self._compare(changes)
            finally:
                if is_final or time.monotonic() > self._give_up:
                    self._end_wait(changes)
        else:
            self._obstacle = "it has no leader, or is behind the leader"
            return POLL if self.is_awaited else FIRST_INTERVAL
        return self._pause()

    def _note_failure(self, error: Exception) -> float:
        self._obstacle = reason_of(error)
        return self._pause()

    def _pause(self) -> float:
        return RETRY if self.is_awaited else self._interval * random.uniform(0.8, 1.2)  # noqa: S311

    def _end_wait(self, changes: int) -> None:
        with self._lock:
            if self.is_awaited and changes == self._changes:
                self.is_awaited = False
                self._apply()
                if warning := self.warning:
                    _log.warning("member %s: %s", self._settings.address, warning)

    def _compare(self, changes: int) -> bool:
        """Compare once and keep the finding; return whether another attempt would tell no more."""
        address, members = self._settings.address, self._members
        found, voters = Verification(0, (address,)), {address}
        before = self.finding
        if members.addresses:
            is_hasty = self.is_awaited and math.isinf(self._give_up)
            self._give_up = min(self._give_up, time.monotonic() + MAX_WAIT)
            timeout = max(self._give_up - time.monotonic(), RETRY) if self.is_awaited else TIMEOUT
            client = members.client(LEADER_TIMEOUT)
            if members.is_other_cluster(listed := client.cluster()):
                raise ClusterError("another cluster answers at the members' addresses")
            voters = {each.address for each in listed if each.role == Role.VOTER}
            found = client.compare(listed, timeout, majority_with=address if is_hasty else "")
            found = self._rule_out_damage(client, listed, found)
            before = self._weigh_peers(client, found, voters)
        finding = copy_rules.conclude(found, address, voters, before)
        is_certain = _difference(found, address) in (None, self._scrubbed)
        finding = finding if is_certain else finding._replace(replacement=None)
        is_compared = copy_rules.was_compared(found, address, voters)
        self._keep(finding, changes, found.entry, is_compared=is_compared)
        self._obstacle = "; ".join(f"{each}: {why}" for each, why in found.skipped.items())
        with self._lock:
            if changes == self._changes and copy_rules.has_quorum_answered(found, voters):
                self._lacks_answers = False
                self._apply()
        is_urgent = self.is_awaited or self._is_in_doubt or finding.is_suspect or not is_certain
        self._interval = min(FIRST_INTERVAL if is_urgent else 2 * self._interval, INTERVAL)
        return copy_rules.ends_wait(found, address, voters)

    def _weigh_peers(self, client: PeerClient, found: Verification, voters: set[str]) -> Finding:
        """Return the last finding, updated where it depends on the states of the other copies."""
        address, finding = self._settings.address, self.finding
        if self.is_unchecked and found.undecided and not finding.is_undecided:
            finding = finding._replace(is_suspect=True)
        with suppress(Error):  # the next comparison asks again
            if finding.is_suspect and copy_rules.was_compared(found, address, voters):
                is_still = copy_rules.is_suspect(found, address, voters, client.profile)
                finding = finding._replace(is_suspect=is_still)
            if finding.abstains and copy_rules.gains_say(found, address, voters, client.profile):
                finding = finding._replace(abstains=False)
        return finding

    def _rule_out_damage(
        self, client: PeerClient, listed: list[NodeInfo], found: Verification
    ) -> Verification:
        """After a new difference, have the pages checked and repaired, and compare again.

        A comparison reads only the stored checksums, so a damaged one looks like other data.
        """
        address = self._settings.address
        difference = _difference(found, address)
        if difference == self._scrubbed:
            return found
        self._scrubbed = None
        if difference is None:
            return found
        # A difference is acted on soon; only the replacement waits for all pages of a large copy.
        is_known = self.finding.is_withheld or (self.finding.is_undecided and found.undecided)
        limit = LONG_SCRUB if is_known and not self.is_awaited else SHORT_SCRUB
        timeout = MAX_WAIT if self.is_awaited else limit + TIMEOUT
        scrub = Scrub(found.compared if found.undecided else (address,), limit)
        with suppress(Error):
            found = client.compare(listed, timeout, quick=False, scrub=scrub)
            if address not in found.unchecked:
                self._scrubbed = _difference(found, address)
        return found

    def _keep(
        self, finding: Finding, changes: int, entry: int = 0, *, is_compared: bool = False
    ) -> None:
        """Make `finding` the member's, unless its data has changed since it had `changes`.

        `entry`: where copies were compared, if they were; new trouble is logged then.
        """
        with self._lock:
            if changes != self._changes:
                return
            if is_compared:
                self._compared_at = time.monotonic()
            address = self._settings.address
            if self.finding.is_undecided and not finding.trouble:
                _log.warning("member %s, at entry %d: %s", address, entry, _DISPUTE_ENDED)
            if entry and finding.trouble not in ("", self.finding.trouble):
                _log.error("member %s, at entry %d: %s", address, entry, finding.trouble)
            self._store(finding)


def _difference(found: Verification, address: str) -> object:
    """Return the differences that concern a member, to recognize them again; None without any."""
    own = found.differing.get(address)
    return (own, found.undecided) if own or found.undecided else None


def _has_base(directory: Path) -> bool:
    try:
        return Base(directory).mark.index > 0
    except (NodeStartError, OSError):
        return True
