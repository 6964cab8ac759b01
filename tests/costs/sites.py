"""Where a job runs: a new database on two members, with proxies that count."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import sqlalchemy as sa

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_node import Node
from tests.costs.proxies import ClientProxy, FollowerProxy
from tests.support.leaders import wait_for_tokens
from tests.support.ports import reserve_port
from tests.support.twins import LoopThread

#: The leader keeps its role for 15 s at least, if the follower is paused or the machine stalls.
_OPTIONS: dict[str, Any] = {"network_latency_ms": 1000, "restart": 0}
_PATIENT = "timeout=60&connect_timeout=60&busy_timeout=60"


class Pair:
    """Two voters. Each commit needs the follower, so all its entries pass `link`."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        held = [stack.enter_context(reserve_port()) for _ in range(2)]
        first, second = (f"127.0.0.1:{each.getsockname()[1]}" for each in held)
        self.link = stack.enter_context(FollowerProxy(second))
        self.leader = Node(first, folder / "1", 1, **_OPTIONS)
        self.follower = Node(self.link.address, folder / "2", 2, bind_address=second, **_OPTIONS)
        for member in (self.leader, self.follower):
            stack.callback(member.close, handover=False)
            member.start()

        with dqlite_dbapi.Client(first, timeout=60) as client:
            client.add(self.follower.id, self.follower.address)
        wait_for_tokens([first, self.follower.address])


class Site:
    """One run of a job. The job prepares its database, and then works inside `measured()`."""

    def __init__(self, stack: ExitStack, pair: Pair, folder: Path, is_asyncio: bool) -> None:
        self.stack = stack  #: closed after the job
        self.pair = pair
        self.database = f"test_{uuid.uuid4().hex}"
        self.folder = folder / self.database
        self.folder.mkdir()
        self.counts: dict[str, int] = {}

        # The driver remembers what it has learned about an address, so each run has its own.
        self._proxy = stack.enter_context(ClientProxy(pair.leader.address))
        self._loop = stack.enter_context(LoopThread()) if is_asyncio else None
        self._url = f"dqlite://{self._proxy.address}/{self.database}?{_PATIENT}"
        scheme = "dqlite+aio" if is_asyncio else "dqlite"
        self.engine_url = self._url.replace("dqlite", scheme, 1)

    def prepare(self, *statements: str) -> None:
        """Run statements in one transaction, past the proxy."""
        with closing(dqlite_dbapi.connect(self.pair.leader.address, self.database)) as db:
            db.executescript(f"BEGIN; {'; '.join(statements)}; COMMIT")

    def connect(self, **options: Any) -> Any:
        """Return a connection with blocking methods, of either driver."""
        return self._open(dqlite_dbapi.connect, dqlite_dbapi.aio.connect, options)

    def pool(self, **options: Any) -> Any:
        """Return a pool with blocking methods, of either driver."""
        classes = dqlite_dbapi.ConnectionPool, dqlite_dbapi.aio.AsyncConnectionPool
        return self._open(*classes, options)

    def _open(self, blocking: Callable[..., Any], twin: Callable[..., Any], options: Any) -> Any:
        if self._loop:
            return self.stack.enter_context(closing(self._loop.call(twin, self._url, **options)))
        return self.stack.enter_context(closing(blocking(self._url, **options)))

    def engine(self, **options: Any) -> sa.Engine:
        """Return a new engine. With asyncio, the job runs in a greenlet, as under `run_sync`."""
        engine = sa.create_engine(self.engine_url, **options)
        self.stack.callback(engine.dispose)
        return engine

    @contextmanager
    def measured(self) -> Iterator[None]:
        """Put what the block costs into `counts`."""
        before, last = self._proxy.totals(), self.pair.link.last
        yield
        clients = {name: total - before[name] for name, total in self._proxy.totals().items()}
        self.counts = clients | self.pair.link.counts_after(last)
