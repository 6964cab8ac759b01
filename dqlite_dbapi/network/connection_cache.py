"""Caches a cluster client's connections between calls, to avoid repeated logins.

A call has a connection to itself, and opens another one if none is idle. So it never waits for
another call, whose member may hang.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.network import dns_cache
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import Options
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.protocol.effects import Effect, Open
from dqlite_dbapi.protocol.health import WEIGHT_BITS, JoinState
from dqlite_dbapi.protocol.session import Session, SessionState
from dqlite_dbapi.tls import TLS

MAX_IDLE = 4  #: connections to one member


class _Idle(NamedTuple):
    io: SyncIO
    session: Session
    credentials: object  #: `_credentials` before it was opened


class ConnectionCache:
    """Idle connections by address. Thread safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: dict[str, list[_Idle]] = {}
        weakref.finalize(self, _close, self._idle.values())

    def keep_only(self, addresses: Iterable[str]) -> None:
        """Keep connections to these addresses from now on, and close all others."""
        with self._lock:
            kept = {address: self._idle.pop(address, []) for address in set(addresses)}
            _close(self._idle.values())
            self._idle.clear()
            self._idle.update(kept)

    def close(self) -> None:
        """Close all connections; those in use when their calls end."""
        self.keep_only(())

    def take(self, address: str) -> _Idle | None:
        """Return the connection that was used last, if there is one."""
        with self._lock:
            idle = self._idle.get(address)
            return idle.pop() if idle else None

    def put(self, connection: _Idle) -> None:
        """Keep a connection, or close it if it is not wanted."""
        with self._lock:
            idle = self._idle.get(connection.session.address)
            if idle is not None and len(idle) < MAX_IDLE:
                idle.append(connection)
            else:
                connection.io.close()


def _close(groups: Iterable[list[_Idle]]) -> None:
    for group in groups:
        for connection in group:
            connection.io.close()


def _credentials(tls: TLS | None) -> object:
    """Return what changes when certificates or the secret are rotated."""
    if tls is None or tls.is_off:
        return None
    return tls.context, tls.credentials and tls.credentials.password()


class CachingIO(SyncIO):
    """A runner that reuses connections from `cache`, and puts them back if they are idle."""

    def __init__(
        self,
        cache: ConnectionCache,
        options: Options,
        tls: TLS | None,
        is_stopped: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__(options, tls, is_stopped=is_stopped)
        self._cache = cache
        self._credentials = _credentials(tls)
        self._session: Session | None = None

    def resume(self, address: str, timeout: float, *, for_files: bool = False) -> Session | None:
        """Take over an idle connection to a member. Returns its session, or None if there is none.

        A connection to a stub server is used only `for_files`, which a damaged member serves.
        """
        self.drop()
        self._raise_if_stopped()

        while idle := self._cache.take(address):
            if idle.credentials != self._credentials:  # the old ones may have been revoked
                idle.io.close()
                continue

            self._adopt(idle.io)
            self._is_new = False
            self._watch = None
            idle.session.timeout = timeout
            self._set_limit(timeout)
            with suppress(ConnectionLost):
                self._check()
                if for_files or idle.session.members or not self._is_stub_server(idle.session):
                    self._session = idle.session
                    return idle.session
        self.drop()
        return None

    def drop(self) -> None:
        """Return the connection if another call can use it; else close it."""
        with self._socket_lock:
            session, self._session = self._session, None
            is_idle = session and session.state is SessionState.READY and session.may_open_again
            if session and is_idle and self._socket is not None:
                holder = SyncIO(self._options, self._tls)
                holder._adopt(self)
                self._cache.put(_Idle(holder, session, self._credentials))
            super().drop()

    def close(self) -> None:
        """Like `drop`. The loser of a race drops its own connection, after the pending response."""
        if self.running:
            self._wake_up.set()
        else:
            self.drop()

    def _is_stub_server(self, session: Session) -> bool:
        """Whether a stub server answers: it keeps its connections after the member has started."""
        return self.run(membership.describe(session)).weight >> WEIGHT_BITS in list(JoinState)

    def _perform(self, effect: Effect) -> Any:
        if not isinstance(effect, Open) or effect.session is None:
            return super()._perform(effect)

        is_cached = self.resume(effect.address, effect.timeout)
        self._session = None
        if is_cached and self._socket and dns_cache.resolves_to(effect.address, self._socket):
            effect.session.skip_handshake()
        else:
            self._open(effect.address, effect.timeout)
        self._session = effect.session
        return dns_cache.is_stale(effect.address)

    def _exchange(self, message: Any, buffer: memoryview | None = None) -> Any:
        if message:
            self._raise_if_stopped()
        return super()._exchange(message, buffer)

    def _failed(self, error: OSError) -> Exception:
        while idle := self._cache.take(self._address):  # or each would fail a call of its own
            idle.io.close()
        return super()._failed(error)

    def _new_runner(self, is_stopped: Callable[[], bool] = lambda: False) -> SyncIO:
        return CachingIO(self._cache, self._options, self._tls, is_stopped)

    def _adopt(self, winner: SyncIO) -> None:
        super()._adopt(winner)
        self._session = winner._session if isinstance(winner, CachingIO) else None
