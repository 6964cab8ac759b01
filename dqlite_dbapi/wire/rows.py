"""Decodes ROWS messages: column names, rows and the word that ends a chunk (protocol.md, 4.1)."""

from __future__ import annotations

from struct import error
from typing import NamedTuple

from dqlite_dbapi.errors import DataError, ProtocolViolation
from dqlite_dbapi.wire._accel import decode, decode_answer, decode_parts
from dqlite_dbapi.wire.constants import ValueType
from dqlite_dbapi.wire.primitives import decode_text, decode_u64
from dqlite_dbapi.wire.pyrows import Blob, Row, WholeResult

__all__ = [
    "Blob",
    "Row",
    "RowsHeader",
    "WholeResult",
    "decode_answer",
    "decode_header",
    "decode_parts",
    "decode_rows",
    "find_blob",
    "type_codes",
]

_TEXTS = frozenset({ValueType.TEXT, ValueType.ISO8601})
_MAX_COLUMNS = 32767  # the highest value that SQLite allows for its limit


class RowsHeader(NamedTuple):
    """The column names of a chunk, and the offset of its first row."""

    names: tuple[str, ...]
    offset: int


def decode_header(body: bytes | bytearray) -> RowsHeader:
    """Read the names of the columns."""
    if len(body) < 8:
        raise ProtocolViolation(f"a ROWS of {len(body)} bytes")
    count = int.from_bytes(body[:8], "little")
    if count > _MAX_COLUMNS or count * 8 > len(body):
        raise ProtocolViolation(f"ROWS announces {count} columns in {len(body)} bytes")

    names = []
    offset = 8
    for _ in range(count):
        name, offset = decode_text(body, offset)
        names.append(name)
    return RowsHeader(tuple(names), offset)


def decode_rows(
    body: bytes | bytearray,
    offset: int,
    columns: int,
    out: list[Row],
    blob: Blob | None = None,
    is_typed: bool = False,
) -> bool:
    """Append the rows from `offset` on to `out`. Returns True if another chunk follows.

    Values are int, float, str, bytes or None. `blob`: a value that was received apart from the
    body (see `Frame`). `is_typed`: add the type codes of its values, for `type_codes`, to the end
    of each row. Raises `ProtocolViolation` for damaged messages and `DataError` for text that is
    not UTF-8.
    """
    try:
        return decode(body, offset, columns, out, blob, is_typed)
    except UnicodeDecodeError as problem:
        raise DataError(
            f"a text value is not UTF-8: {problem.object[:40]!r}",
            hint="select it with CAST(column AS BLOB)",
        ) from None
    except (IndexError, ValueError, error) as problem:
        raise ProtocolViolation(f"a ROWS message is damaged: {problem}") from None


def find_blob(body: bytes, min_size: int) -> tuple[int, int] | None:
    """Find the first blob of at least `min_size` bytes in `body`, the beginning of a ROWS body.

    Returns its offset and its size; None if `body` ends before such a blob begins.
    """
    try:
        names, at = decode_header(body)
        while names:
            # Read the header of a row, then skip its values one by one.
            _, behind = decode_u64(body, at)
            codes = type_codes(body[at : at + (len(names) + 1 >> 1)], len(names))
            at = behind + (len(names) - 1 >> 4 << 3)
            for code in codes:
                if code in _TEXTS:
                    _, at = decode_text(body, at)
                    continue
                word, at = decode_u64(body, at)
                if code == ValueType.BLOB:
                    if word >= min_size:
                        return at, word
                    at += (word + 7) & ~7
    except ProtocolViolation:
        pass
    return None


def type_codes(head: bytes, columns: int) -> tuple[int, ...]:
    """Type codes of a row's values, from its header without padding."""
    return tuple(code for byte in head for code in (byte & 15, byte >> 4))[:columns]
