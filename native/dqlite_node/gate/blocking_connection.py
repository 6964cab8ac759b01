"""An authenticated connection with blocking calls, for the threads of the stub server."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

from dqlite_dbapi.network.sockets import shut
from dqlite_dbapi.network.tunnel import Tunnel


class BlockingConnection:
    """Behaves like a socket for the decrypted bytes. Any thread may call `abort`."""

    problem = ""  #: as of `NativeConnection`; the stub server reports none

    def __init__(self, raw: socket.socket, tunnel: Tunnel | None, received: bytes = b"") -> None:
        self._raw = raw
        self._tunnel = tunnel
        self._received = received
        self._closing = threading.Lock()
        self.settimeout = raw.settimeout

    def recv(self, size: int) -> bytes:
        """Return the next bytes, which may be more than `size`; none at the end."""
        plain, self._received = self._received, b""
        if (tunnel := self._tunnel) is None:
            return plain or self._raw.recv(size)

        while not plain and not tunnel.has_ended:
            chunk = self._raw.recv(size)
            if not chunk:
                break
            plain = tunnel.unseal(chunk)
        return plain

    def sendall(self, plain: bytes) -> None:
        """Send all bytes."""
        self._raw.sendall(self._tunnel.seal(plain) if self._tunnel else plain)

    def close(self) -> None:
        """Send `close_notify` if that needs no waiting, and close the socket."""
        if self._tunnel is not None:
            with suppress(OSError):  # it wants to read the peer's
                self._tunnel.tls.unwrap()
            with suppress(OSError):
                self._raw.setblocking(False)
                self._raw.send(self._tunnel.seal())
        with self._closing:
            self._raw.close()

    def abort(self) -> None:
        """Make the thread that serves the connection close it."""
        with self._closing:
            shut(self._raw)

    def has_ended(self) -> bool:
        """Whether the socket is closed."""
        return self._raw.fileno() < 0
