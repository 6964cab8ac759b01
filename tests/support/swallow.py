"""A proxy in front of a member that loses chosen COMMITs, or the responses to them."""

from __future__ import annotations

import selectors
import socket
from collections.abc import Callable

from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode
from tests.support.fakeserver import FakeServer

#: What happens to a COMMIT. "request": the member never gets it. "answer": the driver never gets
#: the response. "silence": the same, but the connection stays open. A function is called first;
#: after that it is "silence". "one-sided": as "request", but the member's connection stays open.
Mishap = str | Callable[[], object]
_ENROL = encode(Request.ENROL, 0)


class SwallowingProxy(FakeServer):
    """Passes bytes on, except for the next COMMITs, each of which gets one of `mishaps`.

    Where the member sends its own address, the driver gets the proxy's.
    """

    def __init__(self, target: str) -> None:
        super().__init__(self._pass_on)
        self.mishaps: list[Mishap] = []
        self.trigger = b"COMMIT\0"  #: in the requests that count as COMMITs
        self.is_cut = False  #: True: new connections are closed at once
        self._target = target

    def _pass_on(self, client: socket.socket) -> None:
        if self.is_cut:
            return
        host, _, port = self._target.rpartition(":")
        with (
            socket.create_connection((host, int(port))) as member,
            selectors.DefaultSelector() as ready,
        ):
            for each in (client, member):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                ready.register(each, selectors.EVENT_READ)
            is_open = True
            while is_open:
                for key, _ in ready.select():
                    if key.fileobj is client:
                        is_open = is_open and self._upstream(client, member)
                    else:
                        is_open = is_open and self._downstream(client, member)

    def _upstream(self, client: socket.socket, member: socket.socket) -> bool:
        data = client.recv(65536)
        if self.trigger in data and self.mishaps:
            mishap = self.mishaps.pop(0)
            if mishap == "request":
                return False
            if mishap == "one-sided":
                client.shutdown(socket.SHUT_RDWR)
                member.settimeout(120)
                member.recv(1)  # until the member closes it
                return False

            if data.startswith(_ENROL):  # which has an answer of its own
                member.sendall(_ENROL)
                member.recv(65536)
            member.sendall(data.removeprefix(_ENROL))
            member.recv(65536)

            if mishap != "answer":
                if callable(mishap):
                    mishap()
                client.recv(1)
            return False

        member.sendall(data)
        return bool(data)

    def _downstream(self, client: socket.socket, member: socket.socket) -> bool:
        data = member.recv(65536)
        client.sendall(data.replace(self._target.encode(), self.address.encode()))
        return bool(data)
