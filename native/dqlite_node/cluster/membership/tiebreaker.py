"""Passes leadership on when a member with the option `tiebreaker` has been elected."""

from __future__ import annotations

import time

from dqlite_dbapi import Client, Error, Health, NodeInfo, NotSupportedError, Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.cluster import roles
from dqlite_node.cluster.membership.handover import HEALTH_TIMEOUT, TICK, try_transfer
from dqlite_node.cluster.membership.role_manager import FailureDetector
from dqlite_node.cluster.replica.trust_rules import may_lead

CATCH_UP_TIMEOUT = 0.5  #: seconds in which a successor must apply what the leader has applied

_log = get_logger("dqlite_node")


class Tiebreaker:
    """Hands leadership to a voter with a lower weight, as soon as one can take it."""

    def __init__(self, member_id: int, address: str, interval: float) -> None:
        """`interval`: seconds to wait after a failed handover, since each one pauses writers."""
        self._id = member_id
        self._address = address
        self._interval = interval
        self._next_attempt = 0.0
        self._failures: dict[int, int] = {}  # by the successor's id, since the last success
        self._has_warned = False
        self._previous_leader = 0

    def note_leader(self, members: list[NodeInfo]) -> None:
        """Remember which other member has led last."""
        for member in members:
            if member.is_leader and member.id != self._id:
                self._previous_leader = member.id

    def tick(self, client: Client) -> None:
        """Offer leadership to one voter, if one is ready; raises the client's errors."""
        if time.monotonic() < self._next_attempt:
            return
        successor = self._find_successor(client)
        if successor is None:
            return

        if try_transfer(client, successor):
            self._failures.clear()
        else:
            self._failures[successor] = self._failures.get(successor, 0) + 1
            self._next_attempt = time.monotonic() + self._interval

    def _find_successor(self, client: Client) -> int | None:
        health = client.health(HEALTH_TIMEOUT)
        members = {each.id: each for each in health.members}
        # Its weight is not taken from the settings, since an operator may have changed it.
        own = members.get(self._id)
        if own is None or not own.is_leader or own.weight is None:
            return None
        self._warn_if_lowest(health, own.weight)

        lighter = [each for each in FailureDetector(0).states(health) if each.weight < own.weight]
        candidates = roles.possible_leaders(lighter, self._id)
        # An operator may just have taken leadership away from the previous leader.
        candidates.sort(key=lambda each: each == self._previous_leader)
        # A voter that keeps failing must not stand in the way of the others.
        candidates.sort(key=lambda each: self._failures.get(each, 0))
        for candidate in candidates:
            if self._is_ready(client, members[candidate].address):
                return candidate
        return None

    def _is_ready(self, client: Client, address: str) -> bool:
        try:
            peer = client.profile(address)
            # A member that replaces its data would soon hand leadership back.
            is_fit = may_lead(peer) and not peer.is_replacing and not peer.refuses_clients
            return is_fit and self._catches_up(client, address)
        except Error:
            return False

    def _catches_up(self, client: Client, address: str) -> bool:
        """Whether a voter has the newest commits; during a handover, writers would wait for them.

        Its health does not show that: it counts as behind only after several seconds.
        """
        applied = client.inspect(self._address).entries
        deadline = time.monotonic() + CATCH_UP_TIMEOUT
        try:
            while client.inspect(address).entries < applied:
                if time.monotonic() > deadline:
                    return False
                time.sleep(TICK)
        except NotSupportedError:
            pass  # another program hosts it, so only an attempt can tell
        return True

    def _warn_if_lowest(self, health: Health, weight: int) -> None:
        """Log once that the option has no effect. A voter that is down may have a lower weight."""
        weights = [each.weight for each in health.members if each.role == Role.VOTER]
        is_lowest = all(each is not None and each >= weight for each in weights)
        if is_lowest and not self._has_warned:
            _log.warning(
                "tiebreaker %s stays the leader: no voter has a weight below its own, %d; use at"
                " least three members, and give the tiebreaker the highest weight",
                self._address,
                weight,
            )
        self._has_warned = is_lowest
