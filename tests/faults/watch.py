"""Asks members who leads, apart from the driver, so that it can be measured against that."""

from __future__ import annotations

import socket
import struct
import threading
import time

_HANDSHAKE = struct.pack("<Q", 1)
_WHO_LEADS = struct.pack("<IBBHQ", 1, 0, 0, 0, 0)


def _connect(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    asked = socket.create_connection((host, int(port)), 30)
    asked.sendall(_HANDSHAKE)
    return asked


def _names(asked: socket.socket, address: str) -> bool:
    asked.sendall(_WHO_LEADS)
    return address.encode() + b"\0" in asked.recv(4096)


def names_itself_leader(address: str) -> bool:
    """Ask a member once, without waiting for an election."""
    with _connect(address) as asked:
        return _names(asked, address)


class LeaderWatch:
    """Notes when the first of `addresses` names itself the leader; a context manager."""

    def __init__(self, addresses: list[str]) -> None:
        self.seen_at = float("inf")  #: of the monotonic clock
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._ask, args=(each,)) for each in addresses]

    def __enter__(self) -> LeaderWatch:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _ask(self, address: str) -> None:
        with _connect(address) as asked:
            while not self._stop.is_set():
                if _names(asked, address):
                    self.seen_at = min(self.seen_at, time.monotonic())
                    return
                self._stop.wait(0.005)
