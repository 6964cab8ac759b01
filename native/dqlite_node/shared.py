"""The member behind a URL with `dir`. The driver imports this at the first such connection.

That connection waits for the import, so the member's process checks the options, not this module.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from dqlite_dbapi import Error
from dqlite_node.channel import Message, is_replaced
from dqlite_node.control.supervisor import Supervisor
from dqlite_node.credentials import with_secret
from dqlite_node.errors import NodeError
from dqlite_node.paths import absolute_paths

_OF_SUPERVISOR = ("restart", "start_timeout", "stop_timeout", "launcher")
_OF_ROLES = ("voters", "standbys", "weight", "adjust_interval")


class SharedMember(Supervisor):
    """This process's use of the member of a directory; arguments and defaults as for `App`.

    Without `close` the member stays for some seconds after its last user, as it does for `App`.
    """

    _is_shared = True

    def __init__(
        self,
        data_dir: str | os.PathLike[str],
        address: str | None = None,
        cluster: Iterable[str] = (),
        **options: Any,
    ) -> None:
        """Only keep the arguments; `start` reports wrong ones."""
        if isinstance(cluster, str):
            raise NodeError(f"cluster must be a list of addresses, not {cluster!r}")
        options = with_secret(options, address)
        own = {name: options.pop(name) for name in _OF_SUPERVISOR if name in options}
        super().__init__(address or "", data_dir, **own)
        roles = {n.removeprefix("adjust_"): options.pop(n) for n in _OF_ROLES if n in options}
        self._options: Message = {
            **options,
            **absolute_paths(options),
            "address": self._address,
            "bind_address": options.get("bind_address") or self._address,
            "data_dir": str(self.data_dir),
            "cluster": list(dict.fromkeys(cluster)),
            "roles": roles,
            "tls": options.get("tls") and asdict(options["tls"]),
        }

    @property
    def addresses(self) -> list[str]:
        """Where to ask for the leader: at this member, and at the members last known."""
        known = [member.address for member in self.known_cluster.members]
        listed: list[str] = (self.known_cluster.options or self._options)["cluster"]
        return list(dict.fromkeys(filter(None, (self.address, *(known or listed)))))

    @property
    def error(self) -> Error | None:
        """Why connections cannot succeed until somebody acts; None if they can."""
        return self.crash if self.is_lost else self.conflict

    def start(self, timeout: float | None = None) -> None:
        """Start the member, or use the one that runs; call it before each connection.

        It returns at once if all is well. `timeout` in seconds. Raises NodeError as `Node.start`
        does, and ClusterJoinError if this machine and another one both have data.
        """
        with self._lock:
            process = self._process
            if self._user != os.getpid() or process is None or not process.is_alive:
                self._start(self._start_timeout if timeout is None else timeout)
            elif is_replaced(self.data_dir, process.state["lock"]):
                self.kill()  # before it writes into the new one
                self._start(self._start_timeout if timeout is None else timeout)
        if conflict := self.conflict:
            raise conflict

    def _wanted_options(self) -> Message:
        return self._options
