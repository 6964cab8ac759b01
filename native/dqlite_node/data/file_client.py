"""The cluster client for copies of a member's files, which take very many calls."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TypeVar

from dqlite_dbapi import Client, ConnectionLost, Inspection
from dqlite_dbapi.core.cluster import bound
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.protocol import membership
from dqlite_dbapi.protocol.effects import Check, Flow
from dqlite_dbapi.protocol.session import Session

T = TypeVar("T")


class FileClient(Client):
    """Keeps its connection from one read to the next; for one thread only.

    At a secured member, a new connection costs more than reading a small file.
    """

    _session: Session | None = None

    def files(self, address: str) -> dict[str, int]:
        """See `Client`."""
        return self._call(address, membership.files)

    def read_file(
        self, address: str, name: str, start: int, end: int, write: Callable[[bytes], object]
    ) -> int:
        """See `Client`."""
        return self._call(address, bound(membership.read_file, name, start, end, write))

    def inspect(self, address: str | None = None) -> Inspection:
        """See `Client`."""
        return super().inspect() if address is None else self._call(address, membership.inspect)

    def close(self) -> None:
        """Close the connection, too."""
        super().close()
        self._io.close()

    @cached_property
    def _io(self) -> SyncIO:
        return SyncIO(self._options, self._tls)

    def _call(self, address: str, job: Callable[[Session], Flow[T]]) -> T:
        self._prepare()
        kept, self._session = self._session, None  # after an error, an answer may be on its way
        result, self._session = self._io.run(self._again(kept, address, job))
        return result

    def _again(
        self, kept: Session | None, address: str, job: Callable[[Session], Flow[T]]
    ) -> Flow[tuple[T, Session]]:
        def and_keep(session: Session) -> Flow[tuple[T, Session]]:
            return (yield from job(session)), session

        if kept is not None and kept.address == address:
            try:
                yield Check()
            except ConnectionLost:
                pass
            else:
                return (yield from and_keep(kept))
        return (yield from self._at(address, and_keep))
