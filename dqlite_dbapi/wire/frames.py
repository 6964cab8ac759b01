"""Splits received bytes into messages (protocol.md, 1.1).

A short message is cut out of the chunks in which it came. The body of a long one is received
directly into its final memory, and a long BLOB of a result into memory of its own.
"""

from __future__ import annotations

from io import BytesIO
from typing import NamedTuple

from dqlite_dbapi.errors import ProtocolViolation
from dqlite_dbapi.wire.constants import Response
from dqlite_dbapi.wire.requests import HEADER
from dqlite_dbapi.wire.rows import Blob, find_blob

DEFAULT_LIMIT = 1 << 31  #: largest body that is accepted, in bytes
#: Sizes in bytes. A body of _LONG or more is received in place. Its memory is allocated in steps,
#: of _STEP at first, because a peer may announce more than it sends. Memory of up to _MAX_REUSED is
#: used again for the next body.
_LONG = 1 << 20
_STEP = 1 << 22
_MAX_REUSED = 1 << 24
_MAX_RECV = 1 << 17  #: bytes of a blob in one receive, so that the member can keep sending


class Frame(NamedTuple):
    """One message: its type and schema numbers, and its body without the header.

    `blob`: a long BLOB of ROWS that is not in `body`: the offset where it belongs, and its bytes.
    """

    kind: int
    schema: int
    body: bytes | bytearray
    blob: Blob | None = None


class LongBlob:
    """Memory for one long BLOB, into which most of its bytes are received directly."""

    def __init__(self, start: int, size: int) -> None:
        """`start`: its offset in the body of the message. `size`: in bytes, without padding."""
        self.start = start
        self.space = (size + 7) & ~7  #: bytes in the message, with padding
        self._size = size
        self._received = 0
        self._memory = BytesIO(bytes(min(self.space, _MAX_REUSED)))

    @property
    def is_complete(self) -> bool:
        """True when all bytes have come."""
        return self._received == self.space

    def get_buffer(self) -> memoryview:
        """Memory for the next bytes; not necessarily for all that are missing."""
        with self._memory.getbuffer() as memory:
            if self._received < len(memory):
                return memory[self._received : self._received + _MAX_RECV]
            # The first allocation is full, so the peer really sends this much: allocate it all.
            larger = BytesIO(bytes(self.space))
            with larger.getbuffer() as view:
                view[: self._received] = memory
        self._memory = larger
        return self.get_buffer()

    def filled(self, count: int) -> None:
        """Count bytes that were received into `get_buffer()`."""
        self._received += count

    def value(self) -> bytes:
        """The complete blob. BytesIO returns its own memory here, not a copy."""
        self._memory.truncate(self._size)
        return self._memory.getvalue()


def decode_header(data: bytes) -> tuple[int, int]:
    """Return the type of the message that `data` starts with, and its body's size in bytes."""
    words, kind, _, _ = HEADER.unpack_from(data)
    return kind, words << 3


def _describe(data: bytes, size: int) -> str:
    """Say what is wrong with a message; other kinds of servers answer with a line of text."""
    line = data[:80].partition(b"\n")[0].decode("latin-1").strip()
    if len(line) >= HEADER.size and line.isascii() and line.isprintable():
        return f"this is not a dqlite member: it answers {line!r}"
    return f"the member announced a message of {size} bytes, which is not valid"


class FrameBuffer:
    """Collects received chunks and returns whole messages.

    Fields that must agree are assigned in one statement, so that Ctrl-C cannot split them.
    """

    __slots__ = (
        *("_blob", "_chunks", "_filled", "_limit", "_long"),
        *("_needed", "_offset", "_size", "_spare"),
    )

    def __init__(self, limit: int = DEFAULT_LIMIT) -> None:
        """`limit` is the largest body accepted, in bytes."""
        self._chunks: list[bytes] = []
        self._size = 0  # bytes in _chunks, from _offset on
        self._offset = 0  # of the next message in the first chunk
        self._needed = 8  # bytes that have to come before next_frame() can do anything
        self._limit = limit
        self._long: tuple[int, int, int] | None = None  # type, schema, size of the long message
        self._blob: LongBlob | None = None  # its blob; not included in that size
        self._spare = bytearray()  # its body, of which _filled bytes have come
        self._filled = 0

    def __len__(self) -> int:
        return self._size

    def feed(self, chunk: bytes) -> None:
        """Add received bytes. `next_frame` checks them."""
        self._chunks.append(chunk)
        self._size += len(chunk)

    def next_frame(self) -> Frame | None:
        """Return the next whole message, or None if bytes are missing.

        Raises `ProtocolViolation` for a body that is empty or exceeds the limit.
        """
        if self._long is not None:
            return self._completed(*self._long)
        if self._size < self._needed:
            return None

        chunks = self._chunks
        # The header was read before, and the last chunk completes the message: join the chunks.
        if self._needed > HEADER.size and self._size - self._needed < len(chunks[-1]):
            return self._join_chunks()

        # Otherwise make one chunk of all, so that the header is contiguous.
        if len(chunks) > 1:
            first = chunks[0]
            chunks[0] = first[self._offset :] if self._offset else first
            data = b"".join(chunks)
            self._chunks = [data]
            self._offset = 0
        else:
            data = chunks[0]

        start = self._offset
        words, kind, schema, _ = HEADER.unpack_from(data, start)
        size = words << 3
        if not words or size > self._limit:
            raise ProtocolViolation(_describe(data[start:], size))

        # Incomplete: come back when the whole message is there, or receive a long one in place.
        if self._size < size + 8:
            self._needed = size + 8
            if size >= _LONG:
                self._begin(kind, schema, size, data[start + 8 :])
            return None

        self._needed = 8
        end = start + 8 + size
        self._size -= size + 8
        if self._size:
            self._offset = end
        else:
            self._chunks = []
            self._offset = 0
        return Frame(kind, schema, data[start + 8 : end])

    @property
    def ahead(self) -> tuple[bytes, int] | None:
        """The received bytes and the offset of the next message; None if not contiguous."""
        if len(self._chunks) != 1 or self._needed != HEADER.size:
            return None
        return self._chunks[0], self._offset

    def skip_to(self, offset: int) -> None:
        """Go on at `offset`. The messages before it were read from `ahead`."""
        self._size -= offset - self._offset
        self._offset = offset
        if not self._size:
            self._chunks, self._offset = [], 0

    def _join_chunks(self) -> Frame:
        """Join a message whose header is in the first chunk and whose end is in the last one."""
        chunks = self._chunks
        first = chunks[0]
        last = chunks[-1]
        _, kind, schema, _ = HEADER.unpack_from(first, self._offset)
        chunks[0] = first[self._offset + HEADER.size :]

        surplus = self._size - self._needed
        rest: list[bytes] = []
        if surplus:
            rest = [last[-surplus:]]
            chunks[-1] = chunks[-1][:-surplus]

        body = b"".join(chunks)
        self._chunks, self._offset, self._size, self._needed = rest, 0, surplus, HEADER.size
        return Frame(kind, schema, body)

    def _begin(self, kind: int, schema: int, size: int, received: bytes) -> None:
        """Start to receive a long body in place. `received`: its first bytes."""
        self._chunks, self._offset, self._size, self._needed = [], 0, 0, HEADER.size
        self._filled = 0

        span = find_blob(received, _LONG) if kind == Response.ROWS else None
        # A blob gets its own memory only if it ends behind what has come and inside the body.
        if span is None or not len(received) < sum(span) < size:
            self._long = kind, schema, size
        else:
            blob = LongBlob(*span)
            self._long = kind, schema, size - blob.space
            self._put(received[: blob.start])
            self._blob = blob
            received = received[blob.start :]
        self._put(received)

    def _put(self, chunk: bytes) -> None:
        """Copy bytes that came with the header. A blob takes at most `_MAX_RECV` at a time."""
        for start in range(0, len(chunk), _MAX_RECV):
            piece = chunk[start : start + _MAX_RECV]
            with self.get_buffer(len(piece)) as view:
                view[: len(piece)] = piece
            self.filled(len(piece))

    @property
    def is_long(self) -> bool:
        """True while a long message is incomplete: use `get_buffer()` instead of `feed`."""
        return self._long is not None

    def get_buffer(self, min_size: int = 0) -> memoryview:
        """Memory for the next bytes of a long message. Release it, then call `filled`."""
        blob = self._pending
        if blob is not None:
            return blob.get_buffer()

        body = self._spare
        start = self._filled
        size = self._long[2] if self._long is not None else 0
        if len(body) < min(size, start + max(min_size, 1)):
            body += bytes(min(size, max(start + min_size, start * 4, _STEP)) - len(body))
        elif len(body) > size:
            del body[size:]
        with memoryview(body) as whole:
            return whole[start:]

    def filled(self, count: int) -> None:
        """Count bytes that were received into `get_buffer()`."""
        blob = self._pending
        if blob is not None:
            blob.filled(count)
        else:
            self._filled += count

    @property
    def _pending(self) -> LongBlob | None:
        """The blob of the long message, if it is incomplete."""
        blob = self._blob
        return None if blob is None or blob.is_complete else blob

    def _completed(self, kind: int, schema: int, size: int) -> Frame | None:
        """The long message, or None if bytes are missing."""
        if self._filled < size or self._pending is not None:
            return None
        blob, self._blob, self._long = self._blob, None, None
        body, self._spare = self._spare, bytearray()
        return Frame(kind, schema, body, None if blob is None else (blob.start, blob.value()))

    def reuse(self, body: bytes | bytearray) -> None:
        """Give back the body of a message that was decoded, as memory for the next long one.

        New memory would take more time than copying does. Very long bodies are not kept.
        """
        self._spare = bytearray()
        if isinstance(body, bytearray) and len(body) <= _MAX_REUSED:
            self._spare = body
