"""Requests and TLS records of any shape from a user to a real member, which has to go on."""

from __future__ import annotations

import atexit
import socket
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from dqlite_dbapi import Client
from dqlite_dbapi.tls import login_context
from dqlite_dbapi.wire.constants import WORD, Request, Response
from dqlite_dbapi.wire.frames import FrameBuffer
from dqlite_dbapi.wire.requests import HANDSHAKE, HEADER, encode
from dqlite_node import LocalCluster
from dqlite_node.gate.dialer import CONNECT
from tests.support.logins import OLD, replace_secrets
from tests.support.raw import RawClient
from tests.support.tunnels import TLSPeer

_KINDS = (*Request, CONNECT, 2, 99)
_REFUSED = {CONNECT, 99, Request.ADD, Request.ASSIGN, Request.REMOVE, Request.TRANSFER}
_IS_RAW, _OPENS, _DAMAGES, _ENROLS = 0x80, 0x40, 0x30, 0x08  # bits of the first byte


class SecuredMember:
    """A member with a secret, and a user who may write to all databases."""

    def __init__(self) -> None:
        self._folder = TemporaryDirectory()
        secret = replace_secrets(Path(self._folder.name, "secret"), OLD)
        cluster = LocalCluster(1, directory=Path(self._folder.name, "data"), secret_file=secret)
        self._cluster = cluster  # it holds the port
        cluster.start()
        atexit.register(cluster.members[0].close, handover=False)
        self._address = cluster.addresses[0]
        with Client(self._address, secret_file=secret, timeout=60) as client:
            self._password = client.add_user("fuzz")
        (peer := TLSPeer(self._address, login_context())).log_in("fuzz", self._password)
        self._witness = RawClient(peer, "witness")  # it never connects again
        atexit.register(self._witness.close)

    def judge(self, data: bytes) -> None:
        """Send what `data` says: flags, the size of the records, and then bytes or requests."""
        flags, step, content = data[0], data[1] + 1, data[2:]
        requests = [encode(Request.OPEN, "fuzz", 0, "")] if flags & _OPENS else []
        requests += [encode(Request.ENROL, 0)] if flags & _ENROLS else []
        while len(content) >= 2 and not flags & _IS_RAW:
            kind, words, schema = (
                _KINDS[content[0] % len(_KINDS)],
                content[1] % 9,
                content[1] // 120,
            )
            number = 0x8000 | content[1] if content[0] >= 192 else 0
            body, content = content[2 : 2 + words * WORD], content[2 + words * WORD :]
            requests.append(
                HEADER.pack(words, kind, schema, number) + body.ljust(words * WORD, b"\0")
            )
        stream = HANDSHAKE + b"".join(requests) + content
        responses = FrameBuffer()
        responses.feed(self._exchange(stream, step, damages=flags & _DAMAGES == _DAMAGES))
        for request in requests:
            words, kind, _, _ = HEADER.unpack_from(request)
            if (response := responses.next_frame()) is None:
                break
            assert words, "a request without a body was answered"
            assert kind not in _REFUSED or response.kind == Response.FAILURE, kind
        assert self._witness.query("SELECT 1") == [(1,)]

    def _exchange(self, stream: bytes, step: int, *, damages: bool) -> bytes:
        with closing(TLSPeer(self._address, login_context())) as peer:
            peer.log_in("fuzz", self._password)
            parts = (stream[at : at + step] for at in range(0, len(stream), step))
            records = bytearray().join(map(peer.tunnel.seal, parts))
            records[sum(stream) % len(records)] ^= damages
            with suppress(OSError):  # the member may have closed the connection
                for at in range(0, len(records), 3 * step):
                    peer.raw.sendall(records[at : at + 3 * step])
                peer.raw.shutdown(socket.SHUT_WR)
            return peer.rest()
