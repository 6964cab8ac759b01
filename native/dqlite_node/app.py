"""`App`: runs a cluster member inside an application."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dqlite_dbapi import (
    Client,
    Connection,
    Health,
    NodeInfo,
    Role,
    connect,
)
from dqlite_node.cluster.member_list import prefer_cluster
from dqlite_node.cluster.roles import Targets
from dqlite_node.control.call_lock import CallLock
from dqlite_node.data.directory import read_cluster
from dqlite_node.earlier import EarlierApp
from dqlite_node.errors import ClusterJoinError, NodeError, NodeNotRunningError, NodeStartError
from dqlite_node.gate.tls import TLSFiles
from dqlite_node.node import Node
from dqlite_node.settings import RoleOptions, check_cluster

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine


class App(EarlierApp):
    """Runs a cluster member inside your application, and connects the application to the cluster.

    It founds or joins the cluster, manages the members' roles, and hands over when it is closed.

    Use it as a context manager, or call `start` and `close`. Methods may be called from any
    thread.

    data_dir, address, and node_options: as for `Node`. Programs in Go that use go-dqlite's
        `app` package can share the directory and the cluster.
    cluster: addresses of all members, the same on every machine. At the first start they found the
        cluster together, once all are up. Later starts do not need the list. Without it the member
        founds a cluster of its own.
    voters, standbys: target numbers, voters odd and at least 3; the same on every machine.
    failure_domain: number of the rack or zone; voters are spread across them. weight: members
        with a lower weight are preferred as voters and standbys.
    adjust_interval: in seconds. A member that has not answered the leader for this long loses its
        vote to another.
    bootstrap: True: found a new cluster without waiting for the others; False: never found one.
    tls: certificate for peers and clients, and for the connections that the application makes.
    client_options: further options for every connection that the application makes.
    """

    def __init__(  # noqa: PLR0913
        self,
        data_dir: str | os.PathLike[str],
        address: str,
        cluster: Iterable[str] = (),
        *,
        voters: int = 3,
        standbys: int = 3,
        failure_domain: int = 0,
        weight: int = 0,
        adjust_interval: float = 10.0,
        bootstrap: bool | None = None,
        tls: TLSFiles | None = None,
        client_options: Mapping[str, Any] | None = None,
        **node_options: Any,
    ) -> None:
        """Check the arguments, NodeError if one is wrong; `start` does the rest."""
        if adjust_interval <= 0:
            raise NodeError(f"adjust_interval must be above 0, not {adjust_interval}")
        self._cluster = check_cluster(cluster)
        Targets(voters, standbys)  # checks them
        roles = RoleOptions(voters, standbys, weight, adjust_interval)
        self._options = {**(tls.client_options if tls else {}), **(client_options or {})}
        options = {"join_role": int(Role.SPARE), "bootstrap": bootstrap, "tls": tls, **node_options}
        options["roles"] = roles
        self._node = Node(
            address, data_dir, cluster=self._cluster, failure_domain=failure_domain, **options
        )
        self._has_started = self._is_closed = False
        self._lock = CallLock()

    @property
    def address(self) -> str:
        """Address under which peers and clients reach this member."""
        return self._node.address

    @property
    def data_dir(self) -> Path:
        """Absolute path of the data directory."""
        return self._node.data_dir

    @property
    def node(self) -> Node:
        """This member."""
        return self._node

    @property
    def id(self) -> int:
        """This member's id, see `Node.id`."""
        return self._node.id

    @property
    def members(self) -> list[NodeInfo]:
        """The last known list of members; empty until the cluster has answered once."""
        return [member for member in self._node.known_cluster.members if member.id]

    @property
    def is_ready(self) -> bool:
        """Whether the member has joined its cluster since `start`, with a leader and its role."""
        return self._node.known_cluster.has_had_role.is_set() and not self._is_closed

    def start(self) -> None:
        """Start the member, or the attempt to join; returns without waiting for the others.

        Raises NodeStartError if the port or the directory cannot be used, the address differs from
        the last start, data is damaged, or `start` was called before.
        """
        with self._lock:
            if self._has_started or self._is_closed:
                raise NodeStartError("an App can be started only once", address=self.address)
            self._node.start()
            self._has_started = True

    def ready(self, timeout: float = 60.0) -> None:
        """Wait until the member is in the cluster and caught up, with a leader and its role.

        Raises ClusterJoinError after `timeout` seconds, with what is missing as its hint, or
        NodeNotRunningError if the application is closed.
        """
        is_ready = self._has_started and self._node.known_cluster.has_had_role.wait(timeout)
        if not self._has_started or self._is_closed:
            raise NodeNotRunningError("the application is not running", address=self.address)
        if not is_ready:
            missing = self._node.trouble or "; ".join(self._health(1.0).warnings)
            raise ClusterJoinError(
                f"member {self.address} is not ready after {timeout:g} s ({self._node.status})",
                address=self.address,
                hint=missing,
            )

    def close(self, handover_timeout: float = 10.0) -> None:
        """Hand over leadership and role to other members, if they can take them, and stop.

        The application cannot be started again; `close` may be called again. `handover_timeout`: in
        seconds; 0 stops at once. NodeStopError as for `Node.close`.

        A signal handler may call it. If it interrupts `start`, this happens when `start` ends.
        """
        if self._lock.postpone(lambda: self.close(handover_timeout)):
            return
        with self._lock:
            self._is_closed = True
            self._node.known_cluster.has_had_role.set()  # wakes `ready`
            self._node.close(handover=handover_timeout > 0, handover_timeout=handover_timeout)

    def connect(self, database: str, **options: Any) -> Connection[Any]:
        """Connect to the leader of this cluster; options as for `dqlite_dbapi.connect`."""
        return connect(self._addresses(), database, **{**self._options, **options})

    def engine(self, database: str, **options: Any) -> Engine:
        """Make a SQLAlchemy engine for a database of this cluster; options of `create_engine`."""
        from sqlalchemy import create_engine

        given = options.pop("connect_args", {})
        arguments = {"target": self._addresses(), "database": database, **self._options, **given}
        return create_engine("dqlite+dbapi://", connect_args=arguments, **options)

    def client(self, **options: Any) -> Client:
        """Make a cluster client for this cluster; options as for `Client`."""
        return Client(self._addresses(), **{**self._options, **options})

    def __enter__(self) -> App:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<App {self.address} in {self.data_dir}>"

    def _addresses(self) -> list[str]:
        """Where to ask for the leader: at this member, and at the members last known."""
        members = self.members or read_cluster(self.data_dir)
        known = [member.address for member in members]
        addresses = [self.address, *known, *([] if self.members else self._cluster)]
        return prefer_cluster(members, addresses, self._options)

    def _health(self, timeout: float) -> Health:
        with self.client() as client:
            return client.health(timeout)
