"""The thread in a member's process that manages the cluster's roles, for `App`."""

from __future__ import annotations

import logging
from collections.abc import Callable

from dqlite_dbapi import Client, NodeInfo
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership.role_manager import RoleManager
from dqlite_node.cluster.membership.tiebreaker import Tiebreaker
from dqlite_node.cluster.roles import Targets
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

TICK = 0.1  #: seconds between ticks until the member has its role
LEADER_TICK = 0.5
FOLLOWER_TICK = 2.0
CALL_TIMEOUT = 5.0


class RoleThread:
    """Ticks a `RoleManager` in a thread of its own, since a role change may take a minute."""

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        is_serving: Callable[[], bool],
        report: Callable[[list[NodeInfo], bool], None],
    ) -> None:
        """`report` gets the members, and whether this one has its role, when that has changed."""
        self._settings = settings
        self._members = members
        self._is_serving = is_serving
        self._report = report

        self._reported: tuple[list[NodeInfo], bool] = ([], False)
        self._manager: RoleManager | None = None
        self._tiebreaker: Tiebreaker | None = None
        self._client: Client | None = None
        self._position: tuple[int, int] | None = None  # as the leader, before the last tick
        self._member_id = 0

        self._task = PeriodicTask(
            "roles",
            self._step,
            lambda _: self._pause(),
            log_prefix=f"member {settings.address}",
            log_level=logging.WARNING,
        )

    def start(self, member_id: int) -> None:
        """Start managing roles, if the member's settings ask for that."""
        if self._settings.roles is not None:
            self._member_id = member_id
            self._task.start(TICK)

    def stop(self) -> None:
        """Make no more changes; others may be about to take over this member's role."""
        self._task.stop()
        if self._client is not None:
            self._client.close()
        self._task.join(CALL_TIMEOUT)

    def _step(self) -> float:
        if self._is_serving():
            self._tick(self._member_id)
        return self._pause()

    def _tick(self, member_id: int) -> None:
        settings = self._settings
        roles = self._settings.roles
        assert roles is not None  # noqa: S101 - `start` has checked
        if self._manager is None:
            known = self._members.members
            targets = Targets(roles.voters, roles.standbys)
            self._manager = RoleManager(member_id, settings.address, known, targets, roles.interval)
            if settings.tiebreaker:
                self._tiebreaker = Tiebreaker(member_id, settings.address, roles.interval)

        if self._tiebreaker:
            self._tiebreaker.note_leader(self._manager.members)
        # The handover comes first, since adjusting the roles waits for members that are down.
        if self._tiebreaker and self._manager.is_settled and libdqlite.leads():
            self._client = self._members.listed_client(CALL_TIMEOUT)
            self._tiebreaker.tick(self._client)
            if self._client.closed:  # by `stop`
                return

        manager = self._manager
        position = libdqlite.leader_position()
        if position and position == self._position and manager.is_idle:
            return

        self._client = self._members.listed_client(CALL_TIMEOUT)
        manager.tick(self._client)
        self._position = position

        state = (manager.members, manager.is_settled)
        if state != self._reported:
            self._reported = state
            self._report(*state)

    def _pause(self) -> float:
        manager = self._manager
        roles = self._settings.roles
        if manager is None or roles is None or not manager.is_settled:
            return TICK
        # A tiebreaker has to notice soon that it was elected.
        is_urgent = manager.leads or self._settings.tiebreaker
        return min(LEADER_TICK if is_urgent else FOLLOWER_TICK, roles.interval)
