"""The cluster client of `serve-status`, which keeps its connections between checks."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from dqlite_dbapi import Client, Health, Options
from dqlite_dbapi.network.connection_cache import CachingIO, ConnectionCache
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.health import Probe
from dqlite_dbapi.tls import TLS

#: Seconds after which connections are replaced. Only a new one shows that a member has renewed its
#: certificate, or that it no longer accepts clients.
MAX_AGE = 10.0
_DAY = 86400.0


class StatusClient(Client):
    """A client that logs in once in `MAX_AGE`. Only one thread may call `health`."""

    def __init__(self, options: Options, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` returns the seconds by which connections age."""
        super().__init__(options)
        self._age_clock = clock
        self._kept = ConnectionCache()
        self._kept_since = clock()
        #: For each address that was probed: when its certificate expires, in days since 1970.
        self._expiries: dict[str, float | None] = {}

    def health(self, timeout: float = 1.0, *, database: str | None = None) -> Health:
        """See `Client`."""
        if self._age_clock() - self._kept_since >= MAX_AGE:
            self._replace_connections()
        health = super().health(timeout, database=database)
        self._kept.keep_only(list(self._expiries))
        return health

    def close(self) -> None:
        """See `Client`."""
        super().close()
        self._kept.close()

    def _replace_connections(self) -> None:
        """Use another cache, so that a call which is still running returns nothing to it."""
        old = self._kept
        new = ConnectionCache()
        new.keep_only(list(self._expiries))
        self._kept = new
        self._kept_since = self._age_clock()
        self._expiries = {}  # or it would grow with each member that is replaced
        old.close()

    def _probe(self, flow: Flow[Probe]) -> Probe:
        """Probe a member. Without a handshake, its certificate is that of the last one."""
        answer = super()._probe(flow)
        today = time.time() / _DAY
        if answer.certificate_days is not None:
            self._expiries[answer.address] = today + answer.certificate_days
            return answer

        expiry = self._expiries.setdefault(answer.address, None)
        if expiry is None or answer.error:
            return answer
        return replace(answer, certificate_days=expiry - today)

    def _new_io(self, tls: TLS | None) -> CachingIO:
        return CachingIO(self._kept, self._options, tls)
