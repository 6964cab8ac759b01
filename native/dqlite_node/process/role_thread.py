"""Keeps the members' roles from within a member's process, for `App`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

from dqlite_dbapi import Client, NodeInfo
from dqlite_node.cluster.member_list import prefer_cluster
from dqlite_node.cluster.peer_client import PollingClient
from dqlite_node.cluster.role_keeper import RoleKeeper
from dqlite_node.cluster.roles import Targets
from dqlite_node.data.directory import read_cluster
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

TICK = 0.1  #: seconds between ticks until the member has its role
LEADER_TICK = 0.5
FOLLOWER_TICK = 2.0
CALL_TIMEOUT = 5.0


class RoleThread:
    """Calls a `RoleKeeper` again and again, in a thread: a change of a role may take a minute."""

    def __init__(
        self,
        settings: Settings,
        is_serving: Callable[[], bool],
        report: Callable[[list[NodeInfo], bool], None],
    ) -> None:
        """`report` gets the members, and whether this one has its role, when that has changed."""
        self._settings = settings
        self._is_serving = is_serving
        self._report = report
        self._reported: tuple[list[NodeInfo], bool] = ([], False)
        self._keeper: RoleKeeper | None = None
        self._client: Client | None = None
        self._addresses: list[str] = []  # those of the client
        self._member_id = 0
        self._task = PeriodicTask(
            "roles",
            self._step,
            lambda _: self._pause(),
            log_prefix=f"member {settings.address}",
            log_level=logging.WARNING,
        )

    def start(self, member_id: int) -> None:
        """Begin to look after the roles, if the member was told to do so."""
        if self._settings.roles is not None:
            self._member_id = member_id
            self._task.start(TICK)

    def stop(self) -> None:
        """Make no more changes; others may be about to take over this member's role."""
        self._task.stop()
        self._close_client()
        self._task.join(CALL_TIMEOUT)

    def _step(self) -> float:
        if self._is_serving():
            self._tick(self._member_id)
        return self._pause()

    def _tick(self, member_id: int) -> None:
        settings, roles = self._settings, self._settings.roles
        assert roles is not None  # noqa: S101 - `start` has looked
        known = read_cluster(Path(settings.data_dir))
        if self._keeper is None:
            targets = Targets(roles.voters, roles.standbys)
            self._keeper = RoleKeeper(member_id, settings.address, known, targets, roles.interval)
        keeper = self._keeper
        addresses = [settings.address, *(each.address for each in keeper.members or known)]
        options = settings.client_options
        client = self._client_for(prefer_cluster(known, addresses, options))
        try:
            keeper.tick(client)
        finally:
            if not options:  # without TLS, a new connection costs next to nothing
                client.close()
        news = (keeper.members, keeper.is_settled)
        if news != self._reported:
            self._reported = news
            self._report(*news)

    def _client_for(self, addresses: list[str]) -> Client:
        """Return the client of the last tick, if it is still open and has these addresses."""
        if self._client is None or self._client.closed or addresses != self._addresses:
            self._close_client()
            options = self._settings.client_options
            self._client = PollingClient(addresses, timeout=CALL_TIMEOUT, **options)
            self._addresses = addresses
        return self._client

    def _close_client(self) -> None:
        if (client := self._client) is not None:
            client.close()

    def _pause(self) -> float:
        keeper, roles = self._keeper, self._settings.roles
        if keeper is None or roles is None or not keeper.is_settled:
            return TICK
        return min(LEADER_TICK if keeper.leads else FOLLOWER_TICK, roles.interval)
