"""A TLS client whose tests decide how the records reach the member."""

from __future__ import annotations

import _ssl
import socket
import ssl
import sys
from collections.abc import Generator
from contextlib import suppress

from dqlite_dbapi.network.tunnel import TLS_CHUNK, Tunnel
from dqlite_dbapi.options import split_address
from dqlite_dbapi.protocol.login import log_in
from dqlite_node.binding.tls_handoff import SWITCH, TESTED
from dqlite_node.gate.blocking_connection import BlockingConnection

CAN_CALL_DIRECTLY = (
    sys.version_info[:2] in TESTED and not sys.abiflags and hasattr(_ssl, "__file__")
)
#: Launchers for members, by how they reach OpenSSL.
METHODS = {"directly": ["env", f"{SWITCH}="], "by-python": ["env", f"{SWITCH}=1"]}


class TLSPeer(BlockingConnection):
    """A connection after its handshake, with the plain socket `raw` and its `tunnel`."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        self.raw = socket.create_connection(split_address(address), 60)
        self.raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.tunnel = Tunnel(context, "127.0.0.1")
        super().__init__(self.raw, self.tunnel)
        _run(self.tunnel.handshake(), self.raw)

    def log_in(self, user: str, password: str) -> None:
        """Log in; the driver's errors if that fails."""
        _run(log_in(user, password, self.tunnel.certificate, "", lambda: False), self)

    def rest(self) -> bytes:
        """Return all plain bytes until the member closes the connection."""
        parts = []
        with suppress(ConnectionError):
            while part := self.recv(TLS_CHUNK):
                parts.append(part)
        return b"".join(parts)


def _run(flow: Generator[bytes, bytes], peer: socket.socket | BlockingConnection) -> None:
    with suppress(StopIteration):
        peer.sendall(next(flow))
        while received := peer.recv(TLS_CHUNK):
            peer.sendall(flow.send(received))
        raise ConnectionResetError("the member has closed the connection")
