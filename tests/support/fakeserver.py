"""A scripted server on a loopback port, for responses that no real member sends."""

from __future__ import annotations

import socket
import ssl
import struct
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import Any

from tests.support.ports import listener

Script = Callable[[socket.socket], None]


def secured(accepted: socket.socket, context: ssl.SSLContext) -> ssl.SSLSocket:
    """Do the server's side of a TLS handshake, on a duplicate of the socket."""
    context.sslsocket_class = _Accepted
    return context.wrap_socket(accepted.dup(), server_side=True)


def hang_up(connection: socket.socket) -> None:
    """Close and reset, without a word of TLS: the peer reads the end, and its next write fails."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    socket.socket.shutdown(connection, socket.SHUT_WR)
    connection.close()


class _Accepted(ssl.SSLSocket):
    """Closes itself if the peer is gone before the handshake; CPython's class leaks the socket."""

    def getpeername(self) -> Any:
        """Return the peer's address; close the socket if there is no peer."""
        try:
            return super().getpeername()
        except OSError:
            self.close()
            raise


class FakeServer:
    """Runs `script` for each connection in its own thread, and closes the connection afterwards.

    With `context` the script gets a TLS socket, after the handshake.
    """

    def __init__(self, script: Script, context: ssl.SSLContext | None = None) -> None:
        self._script = script
        self._tls = context
        self._listener = listener()
        self._connections: list[socket.socket] = []
        self._threads: list[threading.Thread] = []

    @property
    def address(self) -> str:
        """Address of the server."""
        host, port = self._listener.getsockname()
        return f"{host}:{port}"

    def cut(self) -> None:
        """Close all connections that are open now."""
        connections, self._connections = self._connections, []
        for connection in connections:
            try:
                connection.shutdown(socket.SHUT_RDWR)
            except OSError:
                continue

    def __enter__(self) -> FakeServer:
        self._start(self._accept)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        with suppress(OSError):  # Windows refuses it; there, `close` ends the wait
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._threads[0].join()  # it may have accepted one more
        self.cut()
        for thread in self._threads:
            thread.join()

    def _start(self, target: Callable[[], None]) -> None:
        thread = threading.Thread(target=target)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            self._connections.append(connection)
            self._start(lambda connection=connection: self._serve(connection))  # type: ignore[misc]

    def _serve(self, connection: socket.socket) -> None:
        with ExitStack() as stack:
            stack.enter_context(connection)
            try:
                if self._tls is not None:
                    connection = stack.enter_context(secured(connection, self._tls))
                self._script(connection)
            except OSError:
                return
