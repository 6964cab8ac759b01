"""Proxies that count what clients send to a leader, and what the leader sends to its follower.

Each notes a message before it passes it on. So the counts are complete when a call has returned.
"""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import BinaryIO

from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire.constants import WORD, Request
from dqlite_dbapi.wire.requests import HANDSHAKE, HEADER
from tests.support.fakeserver import FakeServer
from tests.support.raft import APPEND_DELTA, APPEND_ENTRIES, CONNECT

_BARRIER_SIZE = 8  #: bytes
_CLIENT_COUNTS = ("connections", "requests", "received_bytes")


def _messages(stream: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield the type and all bytes of each request or response (protocol.md, 1.1)."""
    while len(head := stream.read(HEADER.size)) == HEADER.size:
        words, kind, _, _ = HEADER.unpack(head)
        yield kind, head + stream.read(WORD * words)


def _send(sink: socket.socket, pieces: Iterable[bytes]) -> None:
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in pieces:
            sink.sendall(piece)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class _Proxy(FakeServer):
    """Passes on what a subclass yields for each direction of a connection."""

    def __init__(self, target: str) -> None:
        super().__init__(self._forward)
        self.target = target

    def _pieces(self, near: BinaryIO, far: BinaryIO) -> tuple[Iterable[bytes], Iterable[bytes]]:
        raise NotImplementedError

    def _forward(self, caller: socket.socket) -> None:
        with (
            suppress(OSError),
            socket.create_connection(split_address(self.target)) as member,
            caller.makefile("rb") as near,
            member.makefile("rb") as far,
        ):
            there, back = self._pieces(near, far)
            answering = threading.Thread(target=_send, args=[caller, back])
            answering.start()
            _send(member, there)
            answering.join()


class ClientProxy(_Proxy):
    """In front of a leader. Where that names its own address, clients get the proxy's."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        self._counts: list[dict[str, int]] = []

    def totals(self) -> dict[str, int]:
        """Return `connections`, `requests` and `received_bytes` since the start.

        Only connections to a database count. A driver that has waited for a second asks on another
        connection whether the leader is alive, and that depends on the machine's load.
        """
        opened = [each for each in self._counts if each["connections"]]
        return {name: sum(each[name] for each in opened) for name in _CLIENT_COUNTS}

    def _pieces(self, near: BinaryIO, far: BinaryIO) -> tuple[Iterable[bytes], Iterable[bytes]]:
        counts = dict.fromkeys(_CLIENT_COUNTS, 0)
        self._counts.append(counts)
        own, target = self.address.encode(), self.target.encode()

        def requests() -> Iterator[bytes]:
            yield near.read(len(HANDSHAKE))
            for kind, message in _messages(near):
                # Now and then, a new connection's first requests include one for the member list.
                counts["requests"] += kind != Request.CLUSTER
                counts["connections"] += kind == Request.OPEN
                yield message

        def responses() -> Iterator[bytes]:
            for _, message in _messages(far):
                counts["received_bytes"] += len(message)
                yield message.replace(target, own)

        return requests(), responses()


class FollowerProxy(_Proxy):
    """In front of a follower, which has the proxy's address in the cluster."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        #: For each index: the leader's last committed entry when it first sent this one; its bytes.
        self._entries: dict[int, tuple[int, int]] = {}
        self.sent_bytes = 0  #: of all entries, as often as they were sent

    @property
    def last(self) -> int:
        """The index of the last entry that the leader has sent."""
        return max(self._entries.copy(), default=0)

    def counts_after(self, start: int) -> dict[str, int]:
        """Count the entries after this index, their rounds of replication and their bytes.

        An entry is in the round after that of the last entry that was committed when it was sent.
        """
        entries = {index: each for index, each in self._entries.copy().items() if index > start}
        rounds: dict[int, int] = {}
        for index, (committed, _) in sorted(entries.items()):
            rounds[index] = rounds.get(committed, 0) + 1
        return {
            "entries": len(entries),
            "data_entries": sum(size > _BARRIER_SIZE for _, size in entries.values()),
            "rounds": max(rounds.values(), default=0),
            "replicated_bytes": sum(size for _, size in entries.values()),
        }

    def _pieces(self, near: BinaryIO, far: BinaryIO) -> tuple[Iterable[bytes], Iterable[bytes]]:
        return self._from_caller(near), iter(far.read1, b"")

    def _from_caller(self, stream: BinaryIO) -> Iterator[bytes]:
        yield stream.read(len(HANDSHAKE))
        for kind, message in _messages(stream):
            yield message
            if kind == CONNECT:
                yield from self._raft_messages(stream)

    def _raft_messages(self, stream: BinaryIO) -> Iterator[bytes]:
        while len(preamble := stream.read(2 * WORD)) == 2 * WORD:
            kind, header_size = struct.unpack("<2Q", preamble)
            header = stream.read(header_size)
            sizes = self._note_entries(header) if kind in (APPEND_ENTRIES, APPEND_DELTA) else []
            yield preamble + header + stream.read(sum(sizes))

    def _note_entries(self, header: bytes) -> list[int]:
        """Note the entries in the header of an AppendEntries, and return their sizes."""
        _, previous, _, committed, count = struct.unpack_from("<5Q", header)
        sizes = [size for (size,) in struct.iter_unpack("<12xI", header[40:][: 16 * count])]
        if sizes:  # only one connection has entries
            self.sent_bytes += sum(sizes)
        for index, size in enumerate(sizes, previous + 1):
            self._entries.setdefault(index, (committed, size))
        return sizes
