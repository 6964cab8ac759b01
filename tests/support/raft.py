"""Messages between members, for tests that play a leader or a follower."""

from __future__ import annotations

import socket
import struct
from contextlib import ExitStack, suppress
from typing import BinaryIO, NamedTuple

from dqlite_dbapi.options import split_address
from dqlite_dbapi.protocol.member_queries import UNKNOWN_REQUEST
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import HANDSHAKE, HEADER

CONNECT = 11  #: the request after which a connection carries Raft's messages
APPEND_ENTRIES = 1
APPEND_ENTRIES_RESULT = 2
REQUEST_VOTE = 3
REQUEST_VOTE_RESULT = 4
APPEND_DELTA = 0x4003
LEAST_PROBE = 2**62  #: an AppendEntries with a previous index from here on is a probe
#: Of a plain libdqlite member that knows neither a leader nor other members.
_EMPTY_ANSWERS = {
    Request.LEADER: HEADER.pack(2, Response.SERVER, 0, 0) + bytes(16),
    Request.CLUSTER: HEADER.pack(1, Response.SERVERS, 0, 0) + bytes(8),
    Request.READ: HEADER.pack(2, Response.FAILURE, 0, 0) + struct.pack("<2Q", UNKNOWN_REQUEST, 0),
}


class AppendEntries(NamedTuple):
    """A leader's message; the entries follow the one with the index `previous`."""

    term: int
    previous: int
    committed: int
    entries: int


def words(*numbers: int) -> bytes:
    """Encode numbers."""
    return struct.pack(f"<{len(numbers)}Q", *numbers)


def message(kind: int, header: bytes) -> bytes:
    """Encode a message, without the contents of its entries."""
    return words(kind, len(header)) + header


def connect_as(member_id: int, own: socket.socket, address: str) -> socket.socket:
    """Connect to the member at `address`, as one that has the address of the socket `own`."""
    text = "{}:{}".format(*own.getsockname()).encode()
    body = words(member_id) + text + bytes(8 - len(text) % 8)
    connection = socket.create_connection(split_address(address))
    connection.sendall(HANDSHAKE + HEADER.pack(len(body) // 8, CONNECT, 0, 0) + body)
    return connection


def accept_leader(listener: socket.socket) -> BinaryIO:
    """Return the stream of Raft's messages, after the leader has asked whose member this is."""
    while True:
        with listener.accept()[0] as connection, ExitStack() as stack, suppress(ConnectionError):
            stream = stack.enter_context(connection.makefile("rb"))
            stream.read(len(HANDSHAKE))
            while len(head := stream.read(HEADER.size)) == HEADER.size:
                size, kind, _, _ = HEADER.unpack(head)
                stream.read(8 * size)
                if kind == CONNECT:
                    stack.pop_all()
                    return stream
                if kind not in _EMPTY_ANSWERS:
                    break
                connection.sendall(_EMPTY_ANSWERS[kind])


def read_words(stream: BinaryIO, kind: int) -> tuple[int, ...]:
    """Return the header of the next message of this kind; no message may have entries."""
    while True:
        found, size = struct.unpack("<2Q", stream.read(16))
        header = struct.unpack(f"<{size // 8}Q", stream.read(size))
        if found == kind:
            return header


def read_append_entries(stream: BinaryIO) -> AppendEntries:
    """Read the next message, which has to be of this kind."""
    kind, size = struct.unpack("<2Q", stream.read(16))
    assert kind == APPEND_ENTRIES
    header = stream.read(size)
    term, previous, _, committed, entries = struct.unpack_from("<5Q", header)
    stream.read(sum(size for (size,) in struct.iter_unpack("<12xI", header[40:][: 16 * entries])))
    return AppendEntries(term, previous, committed, entries)
