"""Decides what may pass from a peer to libdqlite: checks a byte stream, without input or output.

It looks at the headers of all requests and at the first words of some, and never stores a body.
The member checks the rights for all requests but CONNECT, which libdqlite answers by itself.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping

from dqlite_dbapi import InterfaceError
from dqlite_dbapi.options import check_database
from dqlite_dbapi.wire.constants import PROTOCOL_VERSION, WORD, Request
from dqlite_dbapi.wire.requests import HEADER

#: First word of a connection: the present version, and the one from before dqlite 1.0.
VERSIONS = frozenset({PROTOCOL_VERSION, 0x86104DD760433FE5})
MAX_WORDS = 2**29 - 1  #: less than 4 GiB; libdqlite counts sizes in 32 bits
MAX_NAME = 255
_U64 = struct.Struct("<Q")

#: The request with which a member takes over a connection for Raft. Clients never send it.
CONNECT = 11
NAMES: Mapping[int, str] = {CONNECT: "CONNECT", **{int(each): each.name for each in Request}}

#: Request types that exist in schema 1 too; for LEADER it is how clients recognise older servers.
_SCHEMA_1 = frozenset({
    Request.LEADER, Request.PREPARE, Request.EXEC, Request.QUERY, Request.EXEC_SQL,
    Request.QUERY_SQL, Request.READ, Request.EXEC_MANY, Request.LONG_READ,
    Request.LINEARIZABLE_QUERY,
})  # fmt: skip
_NAME_BYTES = (MAX_NAME // WORD + 1) * WORD
_ADDRESS_BYTES = WORD + 512
#: Request type -> how many bytes of the body the check needs, at most.
_NEEDED: Mapping[int, int] = {
    Request.OPEN: _NAME_BYTES,
    Request.DUMP: _NAME_BYTES,
    Request.CLUSTER: WORD,
    Request.DESCRIBE: WORD,
    CONNECT: _ADDRESS_BYTES,
}


class Malformed(Exception):
    """Bytes that no correct client sends; the connection has to be closed."""


class Forbidden(Exception):
    """A correct CONNECT of a peer that may not be this member."""


class RequestFilter:
    """Checks the requests of one connection, from its first byte; call `feed` until it raises."""

    def __init__(self, connects: Callable[[int, str], str | None]) -> None:
        """`connects` is called with id and address of a CONNECT, and returns why it is refused.

        After a CONNECT for which it returns None, the rest of the stream is Raft's, and unchecked.
        """
        self._connects = connects
        self._is_raft = False
        self._has_version = False
        self._left = 0  # bytes of the present message that are still to come
        self._held = b""  # the beginning of a message that is too short to be checked

    @property
    def is_raft(self) -> bool:
        """Whether a member has taken over the connection for Raft."""
        return self._is_raft

    def feed(self, chunk: bytes) -> bytes:
        """Return the bytes that may be passed on now; an incomplete header waits for more.

        After Malformed or Forbidden, no byte of this chunk or of later ones may pass.
        """
        if self._is_raft:
            return chunk
        if self._held:
            chunk = self._held + chunk
        end, at = len(chunk), self._left
        if not self._has_version:
            if end < WORD:
                self._held = chunk
                return b""
            if _U64.unpack_from(chunk)[0] not in VERSIONS:
                raise Malformed("the first word is not a protocol version")
            self._has_version, at = True, WORD
        while at < end and not self._is_raft:
            size = self._check(chunk, at, end - at)
            if size == 0:
                self._left, self._held = 0, chunk[at:]
                return chunk[:at]
            at += size
        self._left, self._held = max(at - end, 0), b""
        return chunk

    def _check(self, chunk: bytes, at: int, available: int) -> int:
        """Check the message that begins at `at`; returns its size in bytes.

        Returns 0 if too few bytes of it are available.
        """
        if available < WORD:
            return 0
        words, kind, schema, _ = HEADER.unpack_from(chunk, at)
        if not 0 < words <= MAX_WORDS:
            raise Malformed(f"a body of {words} words")
        if kind not in NAMES:
            raise Malformed(f"request type {kind}")
        if schema > (kind in _SCHEMA_1):
            raise Malformed(f"{NAMES[kind]} with schema {schema}")
        needed = min(_NEEDED.get(kind, 0), words * WORD)
        if available < WORD + needed:
            return 0
        if needed:
            self._check_body(kind, chunk[at + WORD : at + WORD + needed], words)
        return int(WORD + words * WORD)

    def _check_body(self, kind: int, body: bytes, words: int) -> None:
        if kind == Request.DESCRIBE:
            if _U64.unpack_from(body)[0] != 0:
                raise Malformed("DESCRIBE with another format than 0")
        elif kind == Request.CLUSTER:
            if _U64.unpack_from(body)[0] > 1:
                raise Malformed("CLUSTER with another format than 0 or 1")
        elif kind == CONNECT:
            self._check_connect(body, words)
        else:
            check_name(_text(body, 0))

    def _check_connect(self, body: bytes, words: int) -> None:
        if words * WORD > len(body) or len(body) < WORD:
            raise Malformed("CONNECT with a long address")
        address = _text(body, WORD).decode("ascii", "backslashreplace")
        problem = self._connects(_U64.unpack_from(body)[0], address)
        if problem is not None:
            raise Forbidden(f"CONNECT: {problem}")
        self._is_raft = True


def check_name(name: bytes) -> None:
    """Raise Malformed for names of databases that crash members, or are not text."""
    try:
        check_database(name.decode())
    except (UnicodeDecodeError, InterfaceError):
        raise Malformed(f"a database named {name[:60]!r}") from None


def _text(body: bytes, at: int) -> bytes:
    end = body.find(0, at)
    if end < 0:
        raise Malformed("a string that is unterminated or too long")
    return body[at:end]


def failure(code: int, message: str) -> bytes:
    """Encode a FAILURE response."""
    text = message.encode() + b"\0"
    body = _U64.pack(code) + text + bytes(-len(text) % WORD)
    return HEADER.pack(len(body) // WORD, 0, 0, 0) + body
