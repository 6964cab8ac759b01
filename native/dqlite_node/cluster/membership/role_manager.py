"""Tracks the cluster's members, and adjusts their roles while this member leads."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from dqlite_dbapi import Client, Error, Health, MemberHealth, NodeInfo, Role
from dqlite_dbapi.protocol.identity import are_disjoint
from dqlite_dbapi.protocol.profile import Trust, trust
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster import roles
from dqlite_node.cluster.roles import Assignment, MemberState, Targets
from dqlite_node.errors import ClusterError

HEALTH_TIMEOUT = 2.0  #: seconds in which a member must answer
MAX_LAG = 10.0  #: seconds that a member which answers may be behind, and keep its vote
CHECKS = 4  #: health checks within the time after which a silent member is replaced
ASSIGN_TIMEOUT = 3.0  #: seconds after which a new member takes the role that no leader has given it

_log = get_logger("dqlite_node")


class FailureDetector:
    """Distinguishes members that are down from members that are only restarting."""

    def __init__(self, grace: float) -> None:
        """A member counts as online until it has not answered for `grace` seconds.

        One that answers, but is not available, is given at least MAX_LAG.
        """
        self._grace = grace
        self._down_since: dict[str, float] = {}

    def states(self, health: Health, refused: Sequence[int] = ()) -> list[MemberState]:
        """Return the input for `roles`; members whose ids are in `refused` are not eligible."""
        now = time.monotonic()
        members = [member for member in health.members if member.id]
        self._down_since = {
            member.address: self._down_since.get(member.address, now)
            for member in members
            if not member.takes_part
        }
        return [
            replace(self._state(member, now, refused), follows=member.follows == health.leader)
            for member in members
        ]

    def _state(self, member: MemberHealth, now: float, refused: Sequence[int]) -> MemberState:
        assert member.id is not None  # noqa: S101 - filtered above
        downtime = now - self._down_since.get(member.address, now)
        limit = max(self._grace, MAX_LAG) if member.reachable else self._grace
        return MemberState(
            member.id,
            Role.SPARE if member.role is None else Role(member.role),
            online=downtime < limit,
            is_leader=member.is_leader,
            failure_domain=member.failure_domain or 0,
            weight=member.weight or 0,
            eligible=member.takes_part and member.id not in refused,
        )


class RoleManager:
    """One member's view of its cluster, updated by `tick`."""

    def __init__(
        self,
        member_id: int,
        address: str,
        known: Sequence[NodeInfo],
        targets: Targets,
        interval: float,
    ) -> None:
        """`known`: the members as last stored, which identify this cluster.

        `interval`: seconds until a silent member is replaced.
        """
        self.members = [member for member in known if member.id]
        #: This member has the role that it should have, in a cluster that serves.
        self.is_settled = False
        self.id = member_id
        self._address = address
        self._targets = targets
        self._interval = interval

        self._failure_detector = FailureDetector(interval)
        self._since = time.monotonic()
        self._next_check = 0.0

    @property
    def leads(self) -> bool:
        """Whether this member led at the last tick."""
        return any(member.is_leader and member.id == self.id for member in self.members)

    @property
    def is_idle(self) -> bool:
        """Whether this member leads, and a tick would do nothing unless the members change."""
        is_due = len(self.members) > 1 and time.monotonic() >= self._next_check
        return self.is_settled and self.leads and not is_due

    def tick(self, client: Client) -> None:
        """Get the members, and adjust the roles if that is due.

        Raises the client's errors, and ClusterError if another cluster answers.
        """
        members = self._fetch_members(client)
        has_changed = members != self.members
        has_led = self.leads
        self.members = members

        me = next((member for member in members if member.id == self.id), None)
        if me is None:
            self.is_settled = True  # it was removed: there is no role to wait for
            return

        # Asked first, so that a settled member's list has all that the bootstrap waited for.
        is_bootstrapping = not self.is_settled and client.profile().is_founding
        if me.is_leader:
            if not has_led:  # earlier observations do not show how long a member has been silent
                self._failure_detector = FailureDetector(self._interval)
            if has_changed or is_bootstrapping or time.monotonic() >= self._next_check:
                self._next_check = time.monotonic() + self._interval / CHECKS
                self.adjust(client)
                self.members = self._fetch_members(client)

        if not self.is_settled:
            has_role = me.is_leader or self._claim_role(client)
            self.members = self._fetch_members(client, from_leader=True)
            self.is_settled = has_role and not is_bootstrapping

    def _fetch_members(self, client: Client, *, from_leader: bool = False) -> list[NodeInfo]:
        """Return the members as this one knows them.

        A spare gets no log, and a new member has an old list until it has caught up: they ask the
        leader.
        """
        own = [] if from_leader else client.cluster(self._address)
        if any(member.id == self.id for member in own):
            return own
        members = client.cluster()
        if are_disjoint(self.members, members):
            raise ClusterError(f"the leader {members[0].address} belongs to another cluster")
        return members

    def _claim_role(self, client: Client) -> bool:
        """Return whether the leader has assigned this member's role; take it after a timeout."""
        health = client.health(HEALTH_TIMEOUT)
        states = self._failure_detector.states(health)
        is_early = time.monotonic() - self._since <= ASSIGN_TIMEOUT
        if is_early:  # a member that has just started shows as behind
            states = [replace(s, eligible=True) if s.id == self.id else s for s in states]

        changes = roles.changes(states, self._targets)
        if not any(change.id == self.id for change in changes):
            return any(state.is_leader for state in states)
        if is_early:
            return False

        if must_postpone(client, health, changes[0]):
            return True
        self._apply(client, changes[0])  # the leader manages no roles, such as a plain `Node`
        return False

    def adjust(self, client: Client) -> None:
        """Make the changes that `roles` asks for, one at a time, with a new check before each."""
        refused: list[int] = []
        while len(refused) < len(self.members):
            health = client.health(HEALTH_TIMEOUT)
            if health.leader != self._address:
                return

            states = self._failure_detector.states(health, refused)
            change = roles.next_change(states, self._targets)
            if change is None:
                return

            if must_postpone(client, health, change):
                self._next_check = 0.0
                return
            if not self._apply(client, change):
                refused.append(change.id)

    def _apply(self, client: Client, change: Assignment) -> bool:
        try:
            client.assign(change.id, change.role)
        except Error as error:
            if client.closed:
                raise
            role = change.role.name.lower()
            reason = error.details
            _log.warning("member %d cannot become %s: %s", change.id, role, reason)
            return False
        _log.info("member %d becomes %s", change.id, change.role.name.lower())
        return True


def must_postpone(client: Client, health: Health, change: Assignment) -> bool:
    """Whether a change demotes the last other voter while the leader's copy may be wrong.

    That voter may have the right copy. As a standby, it would withhold it.
    """
    others = [each for each in health.members if each.role == Role.VOTER and not each.is_leader]
    if not health.leader or [each.id for each in others] != [change.id]:
        return False
    leader = client.profile(health.leader)
    can_be_compared = others[0].release is not None
    return trust(leader) >= Trust.DISPUTED or (leader.is_unchecked and can_be_compared)
