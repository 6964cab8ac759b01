"""A member with little memory, and clients that fill its room for large messages."""

from __future__ import annotations

import json
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import dqlite_dbapi
from dqlite_dbapi.passwords import MEMBER_USER
from dqlite_dbapi.tls import login_context
from dqlite_node import LocalCluster
from tests.support.launchers import running_first
from tests.support.raw import RawClient
from tests.support.tunnels import TLSPeer
from tests.support.waiting import wait_until

SECRET = "hush" * 8
STORE = "INSERT INTO t VALUES (?)"
VALUE = bytes(range(250)) * 12_000  #: 3 MB
IN_MEMORY = 3  #: uploads of `VALUE` to one database that the member receives at a time
#: Then a statement may take 64 MiB, and large messages 27 MiB. A real limit would stop a sanitizer.
_MEMORY = """
from dqlite_node.process import memory_budget
memory_budget.measure = lambda: iter([(256 << 20, 256 << 20)])
"""


def small_cluster(secret: str | None = SECRET) -> LocalCluster:
    """Return one member that believes that its machine has 256 MiB."""
    return LocalCluster(1, secret=secret, launcher=running_first(_MEMORY))


class Crowd(ExitStack):
    """Clients of a database with the table `t (a)`."""

    def __init__(self, cluster: LocalCluster, database: str) -> None:
        super().__init__()
        self.cluster = cluster
        self.database = database
        self.threads = self.enter_context(ThreadPoolExecutor(64))
        self.db = self.connect()
        self.db.execute("CREATE TABLE t (a)")
        self._observer = self.raw()

    def connect(self, opener: Any = dqlite_dbapi.connect, database: str = "", **given: Any) -> Any:
        """Return a patient connection in autocommit mode."""
        options = {"autocommit": True, "timeout": 100, "busy_timeout": 50, **given}
        options |= self.cluster.client_options
        db = opener(self.cluster.addresses, database or self.database, **options)
        return self.enter_context(closing(db))

    def raw(self, patience: int = 50_000) -> RawClient:
        """Return a client without a driver. `patience`: ms."""
        peer: Any = self.cluster.addresses[0]
        if self.cluster.client_options:
            peer = TLSPeer(peer, login_context())
            peer.log_in(MEMBER_USER, SECRET)
        return self.enter_context(RawClient(peer, self.database, 60, patience))

    def messages(self) -> dict[str, int]:
        """Return what `dqlite_messages()` gives."""
        [(text,)] = self._observer.read_copy("", "SELECT dqlite_messages()")
        return dict(json.loads(text))

    def wait_for(self, **counts: int) -> None:
        """Wait until `messages` has these counts."""
        wait_until(lambda: counts.items() <= self.messages().items(), 60, failure=self.messages)

    def fill(self, count: int = IN_MEMORY + 2) -> list[Future[Any]]:
        """Begin uploads, which `db` must keep from running, and wait until they fill the room."""
        uploads: list[Future[Any]] = []

        def have_arrived() -> bool:
            found = self.messages()
            least = min(len(uploads), IN_MEMORY) * len(VALUE)
            return found["bytes"] > least and not found["arriving"]

        for _ in range(count):  # one by one, since an upload that arrives slowly lets others in
            uploads.append(self.threads.submit(self.connect().execute, STORE, [VALUE]))
            wait_until(have_arrived, 60, failure=self.messages)
        self.wait_for(waiting=count - IN_MEMORY, arriving=0)
        return uploads

    def stored(self) -> int:
        """Return the number of rows that have `VALUE`."""
        return int(self.db.execute("SELECT count(*) FROM t WHERE a = ?", [VALUE]).fetchone()[0])


def finish(calls: list[Future[Any]]) -> None:
    """Wait for the calls, and raise their first error."""
    for call in calls:
        call.result()
