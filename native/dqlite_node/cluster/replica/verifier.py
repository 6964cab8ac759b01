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
from dqlite_node.cluster.replica.trust_rules import (
    conclude,
    conclude_as_spare,
    ends_wait,
    has_quorum_answered,
    is_suspect,
    regains_vote,
    was_compared,
)
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status
from dqlite_node.errors import ClusterError, NodeStartError
from dqlite_node.periodic import PeriodicTask, reason_of
from dqlite_node.settings import Settings

FIRST_INTERVAL = 3.0  #: average seconds between two comparisons, at first
INTERVAL = 15.0  #: the interval doubles up to this
MAX_WAIT = 5.0  #: seconds for the first comparison, from when the member leads or has caught up
POLL = 0.01  #: seconds between checks whether that can begin
RETRY = 0.2  #: seconds between attempts
MAX_REFUSAL = 30.0  #: seconds for which a suspect or slow leader refuses clients
MAX_AGE = 120.0  #: seconds without a comparison, after which the status warns
LEADER_TIMEOUT = 2.0  #: seconds
TIMEOUT = 600.0  #: seconds for a comparison, which may read 1 GB for each TB of the databases
SHORT_SCRUB = 2.0  #: seconds to rule out damage before a difference is reported
LONG_SCRUB = 6 * 3600.0  #: the same before a copy is replaced
_DISPUTE_ENDED = (
    "its copy is no longer disputed; unless you or a majority chose a copy, the leader's data has"
    " overwritten the difference, and may be the wrong data: check it, or restore a backup"
)

_log = get_logger("dqlite_node")


class Verifier:
    """Compares in a thread of its own, and keeps clients from a copy that must not serve them.

    `status`: the last result. `awaits_check`: it must not serve as leader before the first one.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        is_caught_up: Callable[[], bool],
        publish: Callable[[CopyStatus, bool, bool], None],
        stopping: threading.Event,
    ) -> None:
        """`is_caught_up`: whether the member runs and has caught up.

        `publish` gets each status, with `is_unchecked` and `refuses_clients`.
        """
        self._directory = Path(settings.data_dir)
        self._settings = settings
        self._members = members
        self._is_caught_up = is_caught_up
        self._publish = publish

        self._lock = threading.Lock()
        self._version = 0  # counts changes of the member's data, other than by the log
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
        self._task.start(0.0 if self.awaits_check else self._pause())

    @property
    def warning(self) -> str:
        """A sentence if the copy was not compared in time, else ""."""
        if self.awaits_check or time.monotonic() < self._compared_at + MAX_AGE:
            return ""
        when = "since its start" if self.is_unchecked else f"for over {MAX_AGE:g} s"
        reason = self._failure or "the comparison is still running"
        return f"its copy has not been compared with the others {when}: {reason}"

    @property
    def is_unchecked(self) -> bool:
        """Whether the copy has not been compared since the member started, or took it."""
        return math.isinf(self._compared_at)

    @property
    def refuses_clients(self) -> bool:
        """Whether the member opens no database if it leads."""
        return self.status.is_withheld or self.awaits_check or self._is_on_hold

    def review_leadership(self) -> bool:
        """Return whether the member should hand over its leadership now; call it regularly.

        One whose copy is only suspect serves if nobody has taken over after `MAX_REFUSAL`.
        """
        now = time.monotonic()
        leads = libdqlite.leads()
        with self._lock:
            self._leads_since = min(self._leads_since, now) if leads else math.inf
            self._apply()
            steps_down = self.status.is_suspect and self._is_on_hold
            return leads and (self.status.is_withheld or steps_down)

    @property
    def _is_on_hold(self) -> bool:
        has_reason = self.status.is_suspect or self._lacks_answers
        return has_reason and time.monotonic() < self._leads_since + MAX_REFUSAL

    @contextmanager
    def changing_data(self) -> Iterator[None]:
        """Wrap a replacement of the member's data; a running comparison is then discarded."""
        with self._lock:
            try:
                yield
            finally:
                self._version += 1
                self._load()
        if self.awaits_check:
            self._task.wake()

    def abstain(self) -> None:
        """Note that the copy is about to get pages for which only their source vouches."""
        with self._lock:
            self._version += 1
            self._store(self.status._replace(abstains=True))

    def _load(self) -> None:
        self._stored = read_copy_status(self._directory)
        self.status = self._stored

        # Without a base, all data comes from the log, whose entries Raft itself compares.
        self.awaits_check = len(self._members.ids) > 1 and _has_base(self._directory)
        self._compared_at = -math.inf if self.awaits_check else time.monotonic()
        self._lacks_answers = self.awaits_check  # no quorum has answered a comparison yet
        self._deadline = math.inf  # when the wait ends (monotonic)
        self._failure = ""  # why the last attempt has not compared the copy
        self._scrubbed: object = None  # the difference that is known to be no damage
        self._interval = FIRST_INTERVAL
        self._apply()

    def _apply(self) -> None:
        awaits_check = self.awaits_check or (self._is_on_hold and not self.status.is_withheld)
        libdqlite.restrict_copy(is_withheld=self.status.is_withheld, awaits_check=awaits_check)
        self._publish(self.status, self.is_unchecked, self.refuses_clients)

    def _store(self, status: CopyStatus) -> None:
        self.status = status
        self._apply()  # even if the disk is full
        if status != self._stored:
            write_copy_status(self._directory, status)
            self._stored = status

    def _step(self) -> float:
        version = self._version
        leads = libdqlite.leads()
        roles = {each.address: each.role for each in self._members.members}

        # The stored role is seconds old, and a spare that was promoted may be about to lead.
        has_log = leads or (self.awaits_check and libdqlite.lag() is not None)
        if not has_log and roles.get(self._settings.address) == Role.SPARE:
            voters = {address for address, role in roles.items() if role == Role.VOTER}
            self._record(conclude_as_spare(voters, self.status), version)
            if not self.awaits_check:
                self._compared_at = time.monotonic()  # no comparison is due
        elif leads or self._is_caught_up():
            is_final = False
            try:
                is_final = self._compare(version)
            finally:
                if is_final or time.monotonic() > self._deadline:
                    self._end_wait(version)
        else:
            self._failure = "it has no leader, or is behind the leader"
            return POLL if self.awaits_check else FIRST_INTERVAL
        return self._pause()

    def _note_failure(self, error: Exception) -> float:
        self._failure = reason_of(error)
        return self._pause()

    def _pause(self) -> float:
        return RETRY if self.awaits_check else self._interval * random.uniform(0.8, 1.2)  # noqa: S311

    def _end_wait(self, version: int) -> None:
        with self._lock:
            if self.awaits_check and version == self._version:
                self.awaits_check = False
                self._apply()
                if warning := self.warning:
                    _log.warning("member %s: %s", self._settings.address, warning)

    def _compare(self, version: int) -> bool:
        """Compare once and store the status; return whether a retry would show nothing new."""
        address = self._settings.address
        members = self._members
        result = Verification(0, (address,))
        voters = {address}
        before = self.status
        if members.addresses:
            is_first = self.awaits_check and math.isinf(self._deadline)
            self._deadline = min(self._deadline, time.monotonic() + MAX_WAIT)
            left = self._deadline - time.monotonic()
            timeout = max(left, RETRY) if self.awaits_check else TIMEOUT

            client = members.client(LEADER_TIMEOUT)
            listed = client.cluster()
            if members.is_other_cluster(listed):
                raise ClusterError("another cluster answers at the members' addresses")
            voters = {each.address for each in listed if each.role == Role.VOTER}
            result = client.compare(listed, timeout, majority_with=address if is_first else "")
            result = self._rule_out_damage(client, listed, result)
            before = self._consult_peers(client, result, voters)

        status = conclude(result, address, voters, before)
        is_certain = _difference(result, address) in (None, self._scrubbed)
        if not is_certain:  # it may be damage, which a repair of single pages removes
            status = status._replace(replacement=None)
        is_compared = was_compared(result, address, voters)
        self._record(status, version, result.entry, is_compared=is_compared)
        self._failure = "; ".join(f"{each}: {reason}" for each, reason in result.skipped.items())

        with self._lock:
            if version == self._version and has_quorum_answered(result, voters):
                self._lacks_answers = False
                self._apply()

        is_urgent = self.awaits_check or self._is_on_hold or status.is_suspect or not is_certain
        self._interval = min(FIRST_INTERVAL if is_urgent else 2 * self._interval, INTERVAL)
        return ends_wait(result, address, voters)

    def _consult_peers(
        self, client: PeerClient, result: Verification, voters: set[str]
    ) -> CopyStatus:
        """Return the last status, updated where it depends on the states of the other copies."""
        address = self._settings.address
        status = self.status
        if self.is_unchecked and result.undecided and not status.is_undecided:
            status = status._replace(is_suspect=True)

        with suppress(Error):  # the next comparison asks again
            if status.is_suspect and was_compared(result, address, voters):
                is_still = is_suspect(result, address, voters, client.profile)
                status = status._replace(is_suspect=is_still)
            if status.abstains and regains_vote(result, address, voters, client.profile):
                status = status._replace(abstains=False)
        return status

    def _rule_out_damage(
        self, client: PeerClient, listed: list[NodeInfo], result: Verification
    ) -> Verification:
        """After a new difference, have the pages checked and repaired, and compare again.

        A comparison reads only the stored checksums, so a damaged one looks like other data.
        """
        address = self._settings.address
        difference = _difference(result, address)
        if difference == self._scrubbed:
            return result
        self._scrubbed = None
        if difference is None:
            return result

        # A difference is acted on soon; only the replacement waits for all pages of a large copy.
        is_known = self.status.is_withheld or (self.status.is_undecided and result.undecided)
        limit = LONG_SCRUB if is_known and not self.awaits_check else SHORT_SCRUB
        timeout = MAX_WAIT if self.awaits_check else limit + TIMEOUT
        scrub = Scrub(result.compared if result.undecided else (address,), limit)

        with suppress(Error):
            result = client.compare(listed, timeout, quick=False, scrub=scrub)
            if address not in result.unchecked:
                self._scrubbed = _difference(result, address)
        return result

    def _record(
        self, status: CopyStatus, version: int, entry: int = 0, *, is_compared: bool = False
    ) -> None:
        """Store `status`, unless the member's data has changed since `version`.

        `entry`: where copies were compared, if they were; new trouble is logged then.
        """
        with self._lock:
            if version != self._version:
                return
            if is_compared:
                self._compared_at = time.monotonic()

            address = self._settings.address
            if self.status.is_undecided and not status.trouble:
                _log.warning("member %s, at entry %d: %s", address, entry, _DISPUTE_ENDED)
            if entry and status.trouble not in ("", self.status.trouble):
                _log.error("member %s, at entry %d: %s", address, entry, status.trouble)
            self._store(status)


def _difference(result: Verification, address: str) -> object:
    """Return the differences that concern a member, to recognize them again, or None."""
    own = result.differing.get(address)
    return (own, result.undecided) if own or result.undecided else None


def _has_base(directory: Path) -> bool:
    try:
        return Base(directory).checkpoint.index > 0
    except NodeStartError, OSError:
        return True
