"""Encodes and decodes single fields: words, texts and blobs (protocol.md, 1.2)."""

from __future__ import annotations

from struct import Struct

from dqlite_dbapi.errors import DataError, ProtocolViolation

U64 = Struct("<Q")
I64 = Struct("<q")
U32 = Struct("<I")
F64 = Struct("<d")

_PADDING = tuple(b"\0" * count for count in range(8))


def encode_text(value: str, what: str = "text") -> bytes:
    """Encode `value`, with the NUL that ends it and padding. `what` names it in errors.

    Raises `DataError` for lone surrogates, and for a NUL inside, with which a member would misread
    every field behind the text.
    """
    try:
        raw = value.encode()
    except UnicodeEncodeError as error:
        raise DataError(f"{what} is not valid Unicode: {error}") from None
    if b"\0" in raw:
        raise DataError(
            f"{what} contains a NUL character at position {raw.index(0)}",
            hint="dqlite cuts text at NUL; store such data as bytes (a BLOB)",
        )
    return raw + b"\0" + _PADDING[-(len(raw) + 1) & 7]


def encode_blob(value: bytes | bytearray | memoryview) -> bytes:
    """Encode `value`: its length, its bytes and padding."""
    raw = bytes(value)
    return U64.pack(len(raw)) + raw + _PADDING[-len(raw) & 7]


def decode_u64(body: bytes | bytearray, offset: int) -> tuple[int, int]:
    """Read an unsigned word. Returns its value and the offset behind it."""
    end = offset + 8
    if end > len(body):
        raise ProtocolViolation(f"message ends inside a word at byte {offset}")
    return U64.unpack_from(body, offset)[0], end


def decode_text(body: bytes | bytearray, offset: int) -> tuple[str, int]:
    """Read a text, and the offset behind it. Bytes that are not UTF-8 become surrogate escapes."""
    end = body.find(b"\0", offset)
    if end < 0:
        raise ProtocolViolation(f"text without its NUL at byte {offset}")
    return body[offset:end].decode("utf-8", "surrogateescape"), (end + 8) & ~7
