"""Decodes rows in Python; native/rows/rows.c does the same in C.

The whole body is unpacked into words first, so that integers are ready. Only texts, floats and
blobs are read from the bytes. Rows of integers with the same header are taken together, by one
`zip`.
"""

from __future__ import annotations

from struct import error, unpack_from
from typing import Any

from dqlite_dbapi.wire.constants import ROWS_DONE, ROWS_PART, Response, ValueType
from dqlite_dbapi.wire.primitives import F64, U32, U64

Row = tuple[Any, ...]
#: Column names, rows, whether another chunk follows, and the type codes of the first row.
WholeResult = tuple[tuple[str, ...], list[Row], bool, bytes]
#: A BLOB that was received apart from its message: the offset where it belongs, and its bytes.
Blob = tuple[int, bytes]
#: The markers at the end of a chunk, as the signed words that are unpacked here.
_SIGNED_DONE = ROWS_DONE - (1 << 64)
_SIGNED_PART = ROWS_PART - (1 << 64)

_INTEGER, _FLOAT, _TEXT, _BLOB, _NULL, _UNIXTIME, _ISO8601, _BOOLEAN = map(int, ValueType)
#: Types whose value is the word itself.
_WORDS = frozenset({_INTEGER, _UNIXTIME, _BOOLEAN})
_KNOWN = frozenset(map(int, ValueType))


def decode(
    body: bytes | bytearray,
    offset: int,
    columns: int,
    out: list[Row],
    blob: Blob | None = None,
    is_typed: bool = False,
    /,
) -> bool:
    """Append the rows from `offset` on to `out`. Returns True if another chunk follows.

    `blob`: a value that the body lacks, together with its padding. `is_typed`: add the type codes
    of its values, as bytes, to the end of each row. Raises ValueError (also UnicodeDecodeError),
    IndexError or struct.error for damaged bytes.
    """
    words = unpack_from(f"<{(len(body) - offset) >> 3}q", body, offset)
    if not columns:
        return _marker(words, 0)
    return _decode(body, offset, words, columns, out, blob, is_typed)


def decode_parts(
    data: bytes,
    offset: int,
    header: bytes,
    columns: int,
    out: list[Row],
    is_typed: bool = False,
    /,
) -> tuple[int, bool]:
    """Append the rows of all complete ROWS messages from `offset` on to `out`.

    `header`: the bytes with which the body of each chunk begins, the names of its columns. Returns
    the offset behind the chunks that were decoded, and True if another chunk follows. Stops at a
    chunk that is damaged or has no rows, so that `decode` reports it. `is_typed`: see `decode`.
    """
    more = True
    while more and len(data) - offset >= 8 + len(header):
        size = U32.unpack_from(data, offset)[0] * 8
        start = offset + 8
        body = data[start : start + size]
        if data[offset + 4] != Response.ROWS or len(body) < size or not body.startswith(header):
            break

        rows: list[Row] = []
        try:
            follows = decode(body, len(header), columns, rows, None, is_typed)
        except ValueError, IndexError, error:
            break
        if follows and not rows:
            break

        out += rows
        more = follows
        offset = start + size
    return offset, more


def decode_answer(chunk: bytes, /) -> WholeResult | None:
    """Decode bytes that are exactly one complete result; return None for anything else."""
    if len(chunk) < 24 or chunk[4] != Response.ROWS:
        return None

    size = U32.unpack_from(chunk)[0] * 8
    count = U64.unpack_from(chunk, 8)[0]
    if not 16 <= size <= len(chunk) - 8 or count > 32767 or count * 8 > size:
        return None

    # The first message has the names; all others must begin with the same ones.
    rows: list[Row] = []
    try:
        names, offset = _names(chunk[: size + 8], count)
    except ValueError, IndexError:
        return None

    end, more = decode_parts(chunk, 0, chunk[8:offset], count, rows)
    if more or end < len(chunk):
        return None
    return names, rows, False, chunk[offset : offset + (count + 1 >> 1)] if rows else b""


def _names(chunk: bytes, count: int) -> tuple[tuple[str, ...], int]:
    names = []
    offset = 16
    for _ in range(count):
        end = chunk.index(b"\0", offset)
        names.append(chunk[offset:end].decode("utf-8", "surrogateescape"))
        offset = (end + 8) & ~7
    return tuple(names), offset


def _marker(words: tuple[int, ...], index: int) -> bool:
    """Read the last word of a chunk, which must be at `index`: True if another chunk follows."""
    if index != len(words) - 1:
        raise ValueError("it has extra bytes after its last row")
    if words[index] == _SIGNED_DONE:
        return False
    if words[index] == _SIGNED_PART:
        return True
    raise ValueError("it ends without a marker")


def _decode(
    body: bytes | bytearray,
    base: int,
    words: tuple[int, ...],
    columns: int,
    out: list[Row],
    blob: Blob | None,
    is_typed: bool,
) -> bool:
    """Decode the rows in `words`, which are the bytes of `body` from `base` on."""
    header_words = (columns + 15) >> 4  # four bits for each column
    index = 0
    end = len(words) - 1
    shapes: dict[tuple[int, ...], tuple[int, ...]] = {}  # type codes by the header of a row

    while index < end:
        key = words[index : index + header_words]
        before = len(out)
        start = base + (index << 3)
        codes = shapes.get(key)
        # A known header: decode all rows that follow with this one.
        if codes is not None:
            index = _rows(body, base, words, index, key, codes, out, blob)
        elif key[0] == _SIGNED_DONE or key[0] == _SIGNED_PART:
            break
        else:
            # A new header: if all its values are integers, its rows can be taken together.
            codes = shapes[key] = _codes(key, columns)
            if _WORDS.issuperset(codes):
                index += _uniform(words, index, key, columns, out)

        if is_typed:
            head = bytes(body[start : start + (columns + 1 >> 1)])
            out[before:] = [(*row, head) for row in out[before:]]
    return _marker(words, index)


def _codes(key: tuple[int, ...], columns: int) -> tuple[int, ...]:
    """Type codes in the header of a row. All types whose value is a word count as INTEGER."""
    raw = b"".join((word & 0xFFFFFFFFFFFFFFFF).to_bytes(8, "little") for word in key)
    codes = tuple(code for byte in raw for code in (byte & 15, byte >> 4))[:columns]
    if not _KNOWN.issuperset(codes):
        raise ValueError(f"a row with the value types {codes}")
    return tuple(_INTEGER if code in _WORDS else code for code in codes)


def _uniform(
    words: tuple[int, ...], index: int, key: tuple[int, ...], columns: int, out: list[Row]
) -> int:
    """Append the rows with the header `key`, all of whose values are words. Returns their size."""
    # All these rows have the same length. Count those in front of the first other header.
    stride = len(key) + columns
    limit = (len(words) - 1 - index) // stride
    stop = index + limit * stride
    taken = 0
    if len(key) == 1:
        heads = words[index:stop:stride]
        differing = (position for position, head in enumerate(heads) if head != key[0])
        taken = limit if heads.count(key[0]) == limit else next(differing)

    # One slice for each column, zipped to rows.
    stop = index + taken * stride
    first = index + len(key)
    out.extend(zip(*(words[first + n : stop : stride] for n in range(columns)), strict=True))
    return taken * stride


def _rows(
    body: bytes | bytearray,
    base: int,
    words: tuple[int, ...],
    index: int,
    key: tuple[int, ...],
    codes: tuple[int, ...],
    out: list[Row],
    blob: Blob | None,
) -> int:
    """Append the rows with the header `key`; returns the index of the next row."""
    head = key[0]
    more_header = key[1:]
    find = body.index
    integer = _INTEGER
    text = _TEXT
    flat: list[Any] = []
    append = flat.append
    base -= 8  # because `index` is one word ahead when an offset is computed from it

    while words[index] == head:
        index += 1
        # More than 16 columns: the rest of the header must be the same, too.
        if more_header:
            behind = index + len(more_header)
            if words[index:behind] != more_header:
                index -= 1
                break
            index = behind

        for code in codes:
            word = words[index]
            index += 1
            if code == integer:
                append(word)
            elif code == text:
                start = base + (index << 3)
                stop = find(0, start)
                append(body[start:stop].decode())
                index += (stop - start) >> 3
            elif code == _NULL:
                append(None)
            elif code == _FLOAT:
                append(F64.unpack_from(body, base + (index << 3))[0])
            elif code == _ISO8601:  # other programs' members send NULL as an empty text here
                start = base + (index << 3)
                stop = find(0, start)
                append(body[start:stop].decode() if stop > start else None)
                index += (stop - start) >> 3
            else:
                start = base + 8 + (index << 3)
                # The body continues right behind the length of a blob that was received apart.
                if blob is not None and start == blob[0] and word == len(blob[1]):
                    append(blob[1])
                    continue
                if not 0 <= word <= len(body) - start:
                    raise ValueError(f"a blob of {word} bytes exceeds its message")
                append(bytes(body[start : start + word]))
                index += (word + 7) >> 3

    # Cut the values into rows: all arguments of `zip` are the same iterator.
    out.extend(zip(*[iter(flat)] * len(codes), strict=True))
    return index
