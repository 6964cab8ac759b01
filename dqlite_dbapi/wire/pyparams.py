"""Encodes parameters in Python; native/rows/params.c does the same in C.

Both encode plain values (None, int, float, str and bytes) themselves. For any other value they call
`slow`, which is `encode_value` of `wire.params`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any

from dqlite_dbapi.wire.constants import ValueType
from dqlite_dbapi.wire.primitives import F64, I64, U32

#: `slow(value, position, adapters)` returns the type code and the bytes of a value, or raises.
#: Positions count from 1.
Slow = Callable[[Any, int, Any], tuple[int, bytes]]

_NULL_WORD = b"\0" * 8
_PADDING = tuple(b"\0" * count for count in range(1, 9))
_INTEGER = int(ValueType.INTEGER)
_FLOAT = int(ValueType.FLOAT)
_NULL = int(ValueType.NULL)
_TEXT = int(ValueType.TEXT)
_BLOB = int(ValueType.BLOB)


def encode_params(
    head: bytes, values: Sequence[object], wide: bool, slow: Slow, adapters: object, /
) -> bytes:
    """Return `head` followed by the encoded tuple of `values`.

    `head`: empty, or the beginning of a message; the size in its header is filled in.
    """
    codes = bytearray(U32.pack(len(values)) if wide else (len(values),))
    parts = [head, b""]
    _encode(values, codes, parts, slow, adapters)
    codes.extend(bytes(-len(codes) & 7))
    parts[1] = bytes(codes)
    return _joined(parts)


def _joined(parts: list[bytes]) -> bytes:
    """Join the parts of a message, and write its size into the header if there is one."""
    if parts[0]:
        size = sum(map(len, parts)) - 8
        parts[0] = U32.pack(size >> 3) + parts[0][4:]
    return b"".join(parts)


def encode_row(values: Sequence[object], slow: Slow, adapters: object, /) -> bytes:
    """Return the type codes of `values`, without padding, followed by the values."""
    codes = bytearray()
    parts: list[bytes] = []
    _encode(values, codes, parts, slow, adapters)
    return bytes(codes) + b"".join(parts)


def encode_rows(
    items: Sequence[object],
    start: int,
    slots: int,
    out: list[bytes],
    max_rows: int,
    max_bytes: int,
    /,
) -> tuple[int, int]:
    """Encode `items` from number `start` on, as `encode_row` does, and append them to `out`.

    Stops at an item that is not a tuple or list of `slots` plain values, when `out` has `max_rows`
    rows, or when more than `max_bytes` bytes were appended. Returns the number of the first item
    that is not encoded, and how many bytes were appended.
    """
    size = 0
    for position in range(start, len(items)):
        item = items[position]
        if len(out) >= max_rows or size > max_bytes:
            return position, size
        if not (type(item) is tuple or type(item) is list) or len(item) != slots:
            return position, size

        try:
            row = encode_row(item, _refuse, None)
        except _NotPlainError:
            return position, size
        out.append(row)
        size += len(row)
    return max(start, len(items)), size


def join_rows(head: bytes, rows: list[bytes], count: int, wide: bool, /) -> bytes:
    """Return `head` followed by one tuple of all `rows`, each of `count` values (`encode_row`)."""
    if any(len(row) < count for row in rows):
        raise ValueError("a row has fewer bytes than values")
    header = (count * len(rows)).to_bytes(4 if wide else 1, "little")
    header += b"".join([row[:count] for row in rows])
    return _joined([head, header, bytes(-len(header) & 7), *[row[count:] for row in rows]])


class _NotPlainError(Exception):
    """A value is not plain."""


def _refuse(_value: object, _position: int, _adapters: object) -> tuple[int, bytes]:
    raise _NotPlainError


def _encode(
    values: Sequence[object], codes: bytearray, parts: list[bytes], slow: Slow, adapters: object
) -> None:
    encoder_of = _ENCODERS.get
    for position, value in enumerate(values, 1):
        encoder = encoder_of(type(value))
        encoded = encoder(value) if encoder is not None else None
        code, raw = encoded or slow(value, position, adapters)
        codes.append(code)
        parts.append(raw)


def _null(_value: None) -> tuple[int, bytes]:
    return _NULL, _NULL_WORD


def _integer(value: int) -> tuple[int, bytes] | None:
    try:
        return _INTEGER, I64.pack(value)
    except struct.error:
        return None


def _float(value: float) -> tuple[int, bytes]:
    return _FLOAT, F64.pack(value)


def _text(value: str) -> tuple[int, bytes] | None:
    try:
        raw = value.encode()
    except UnicodeEncodeError:
        return None
    return None if b"\0" in raw else (_TEXT, raw + _PADDING[~len(raw) & 7])


def _blob(value: bytes) -> tuple[int, bytes]:
    return _BLOB, len(value).to_bytes(8, "little") + value + bytes(-len(value) & 7)


_ENCODERS: dict[type, Callable[[Any], tuple[int, bytes] | None]] = {
    type(None): _null,
    str: _text,
    int: _integer,
    bool: _integer,
    float: _float,
    bytes: _blob,
}
