"""The member behind a URL with `dir`. The driver imports this at the first such connection.

That connection waits for the import, so the member's process checks the options, not this module.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

from dqlite_dbapi import Error
from dqlite_node.channel import Message, is_replaced
from dqlite_node.control.supervisor import Supervisor
from dqlite_node.keywords import SupervisorOptions, member_options, with_roles
from dqlite_node.option import declared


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
        """Keep the arguments; `start` reports wrong options of the member's process."""
        own = {name: options.pop(name) for name in declared(SupervisorOptions) if name in options}
        super().__init__(address or "", data_dir, **vars(SupervisorOptions(**own)))
        keywords = with_roles(options)
        self._options = member_options(self._address, str(self.data_dir), cluster, keywords)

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
