"""Connects to the first address of a host that answers (RFC 8305); for clients and members alike.

`Dial` never waits. `connect` waits for it in a thread, and `async_io` in the event loop.
"""

from __future__ import annotations

import errno
import math
import re
import socket
import time
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

from dqlite_dbapi.errors import Timeout
from dqlite_dbapi.network.dns_cache import (
    GRACE,
    HostName,
    Lookup,
    Target,
    literal,
    name_of,
    unreachable,
)
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_dbapi.network.sockets import (
    AutoResetEvent,
    connect_to_file,
    error_of,
    is_tcp,
    settled,
)
from dqlite_dbapi.protocol.effects import timed_out

#: Seconds for one address, before the next one is tried in parallel.
HEAD_START = 0.25
#: Seconds between two calls of the `check` of `connect`.
_POLL_INTERVAL = 0.05
#: The address of a private member, with the user id of its owner.
_PRIVATE = re.compile(r"@dqlite-(\d+)-[0-9a-f]{8}-[0-9a-f]{12}")


class SocketFile(NamedTuple):
    """The socket of a private member in another container, whose process runs as `uid`."""

    path: str
    uid: int


#: By the member's address. `dqlite_node` fills it.
socket_files: dict[str, SocketFile] = {}


class Dial:
    """The attempts to connect to one `host:port`. Call `advance` until it succeeds, then `close`.

    In between, wait until one of the `sockets` is writable, `wake` is called, or `pause` is over.
    """

    def __init__(self, address: str, timeout: float, wake: Callable[[], None]) -> None:
        """`timeout`: seconds for all of it, with the look-up. Any thread may call `wake`."""
        now = time.monotonic()
        self._address = address
        self._timeout = timeout
        self._deadline = now + timeout
        self._wake = wake

        self._waiting = list(literal(address))
        self._tried: list[Target] = []
        self._pending: dict[socket.socket, Target] = {}
        self._next_at = now  # when another address may be tried
        self._error: Exception | None = None
        self._name: HostName | None = None
        self._lookup: Lookup | None = None  # until its answer is taken

        if not self._waiting:
            self._name = name_of(address)
            self._lookup = self._name.look_up()
            self._lookup.waiters.append(wake)
            self._next_at = now if self._name.is_slow else self._lookup.began + GRACE

    @property
    def sockets(self) -> list[socket.socket]:
        """The sockets that are connecting."""
        return list(self._pending)

    @property
    def pause(self) -> float:
        """Seconds until `advance` has to be called again, at the latest."""
        due = self._next_at if self._waiting else math.inf
        return max(min(due, self._deadline) - time.monotonic(), 0)

    def advance(self) -> socket.socket | None:
        """Return a connected socket, which does not block, or None if there is none yet.

        Raises `ConnectionLost` if all addresses have failed, and `Timeout` when the time is over.
        """
        self._queue_addresses()
        while True:
            if (winner := self._winner()) is not None:
                return winner
            if not self._waiting or time.monotonic() < self._next_at:
                break
            self._begin(self._waiting.pop(0))

        # If the last known addresses refuse, the next attempt gets what the look-up finds.
        if not (self._pending or self._waiting) and (self._tried or self._lookup is None):
            raise unreachable(self._error, self._address)
        if time.monotonic() >= self._deadline:
            raise self.timed_out()
        return None

    def timed_out(self) -> Timeout:
        """Return the timeout error, which says whether the lookup or the connection was slow."""
        if self._tried or self._lookup is None:
            return timed_out(f"no connection within {self._timeout:.3g} s", self._address)
        return Timeout(
            f"the host name was not resolved within {self._timeout:.3g} s",
            address=self._address,
            hint="check the name, and this machine's name servers",
        )

    def close(self) -> None:
        """End the attempts that have not won."""
        self._leave_lookup()
        while self._pending:
            self._pending.popitem()[0].close()

    def _leave_lookup(self) -> None:
        lookup, self._lookup = self._lookup, None
        if lookup is not None:
            lookup.waiters.remove(self._wake)

    def _queue_addresses(self) -> None:
        """Queue the cached addresses, or the new ones once the lookup has finished."""
        if self._name is None or self._lookup is None:
            return
        if self._lookup.is_done:
            self._error = self._error or self._lookup.error
            if not self._pending:
                self._next_at = 0
            self._leave_lookup()
        self._waiting = [each for each in self._name.targets() if each not in self._tried]

    def _begin(self, target: Target) -> None:
        self._tried.append(target)
        self._next_at = time.monotonic() + HEAD_START

        connecting = None
        try:
            connecting = socket.socket(target.family, socket.SOCK_STREAM)
            self._pending[connecting] = target
            connecting.setblocking(False)
            if file := socket_files.get(self._address):
                connect_to_file(connecting, file.path)
                peer = Peer.of(connecting)  # the folder's permissions keep strangers out
                _check_owner(peer, is_owner=peer.uid in (0, file.uid))
            else:
                connecting.connect(target.sockaddr)
                if private := _PRIVATE.fullmatch(self._address):
                    peer = Peer.of(connecting)
                    _check_owner(peer, is_owner=peer.runs_as(0, int(private[1])))
        except OSError as error:
            if isinstance(error, TimeoutError) and error.errno is None:
                raise  # a signal handler has raised it
            # An abstract socket connects at once, unless its queue is full.
            if not (isinstance(error, BlockingIOError) and is_tcp(target.family)):
                self._fail(connecting, error)

    def _winner(self) -> socket.socket | None:
        """Return a socket that has connected, and close those that have failed."""
        for each in settled(self.sockets, 0):
            if code := each.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self._fail(each, error_of(code))
                continue

            target = self._pending.pop(each)
            if self._name is not None:
                self._name.remember(target, self._tried[: self._tried.index(target)])
            return each
        return None

    def _fail(self, connecting: socket.socket | None, error: OSError) -> None:
        if connecting is not None:
            del self._pending[connecting]
            connecting.close()
        # A refusal is more informative than an address family without a route.
        if not isinstance(self._error, ConnectionRefusedError):
            self._error = error.with_traceback(None)
        self._next_at = 0


def _check_owner(peer: Peer, *, is_owner: bool) -> None:
    """Raise PermissionError if another user listens at a private member's address.

    Any user can take the name of an abstract socket while the member is down.
    """
    if not is_owner:
        raise PermissionError(errno.EPERM, f"user {peer.uid} listens there, not the member's owner")


def connect(
    address: str, timeout: float, check: Callable[[], None] = lambda: None
) -> socket.socket:
    """Return a blocking socket that is connected to `address`. Raises what `Dial.advance` does.

    `check` is called many times a second, and may end the wait with an exception.
    """
    resolved = AutoResetEvent()
    with closing(Dial(address, timeout, resolved.set)) as dial:
        while (connected := dial.advance()) is None:
            check()
            if dial.sockets:
                settled(dial.sockets, min(dial.pause, _POLL_INTERVAL))
            else:
                resolved.wait(min(dial.pause, _POLL_INTERVAL))
    connected.settimeout(None)
    return connected
