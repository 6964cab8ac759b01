"""A TCP proxy that records all bytes to and from a member."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

from dqlite_dbapi.options import split_address
from tests.support.fakeserver import FakeServer


class Recorder(FakeServer):
    """`streams` has the bytes of each connection, one entry for each direction."""

    def __init__(self, target: str) -> None:
        super().__init__(self._forward)
        self.target = target
        self.streams: list[bytearray] = []
        self.accepts = True  #: if False, new connections are closed; the open ones go on

    def alter(self, data: bytes) -> bytes:
        """Return what to pass on; a subclass may damage it."""
        return data

    def _forward(self, client: socket.socket) -> None:
        if self.accepts:
            with socket.create_connection(split_address(self.target)) as member:
                back = threading.Thread(target=self._copy, args=[member, client])
                back.start()
                self._copy(client, member)
                back.join()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        self.streams.append(stream := bytearray())
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                stream += data
                sink.sendall(self.alter(data))
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
