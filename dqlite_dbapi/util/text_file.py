"""Reads text files in the encoding of their byte order mark, or in UTF-8 without one."""

from __future__ import annotations

import codecs
import io
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, TextIO

from dqlite_dbapi.errors import DataError, InterfaceError

#: Byte-order marks. That of UTF-32 begins with that of UTF-16, so it comes first.
_BOMS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_DATABASE = b"SQLite format 3\0"
#: The beginnings of files that are no text: what they are, and what to do with them.
_SIGNATURES = {
    _DATABASE: ("a SQLite file", "use restore"),
    b"\x1f\x8b": ("compressed", "decompress it first, with gunzip"),
    b"BZh": ("compressed", "decompress it first, with bunzip2"),
    b"\xfd7zXZ\0": ("compressed", "decompress it first, with unxz"),
    b"\x28\xb5\x2f\xfd": ("compressed", "decompress it first, with unzstd"),
    b"PAR1\x15": ("a Parquet file", "convert it to CSV first"),
    b"%PDF-": ("a PDF document", "export the data as CSV"),
    b"PGDMP": ("a dump of PostgreSQL", "export each table as a CSV file instead"),
    b"PK\3\4": ("a ZIP archive or a spreadsheet", "unzip it, or save it as CSV"),
    b"\xd0\xcf\x11\xe0": ("a spreadsheet or another document", "save it as CSV"),
    **dict.fromkeys(
        (b"<!DOCTYPE", b"<!doctype", b"<html"), ("a web page", "look at it: the download failed")
    ),
}
_JSON = re.compile(r'(?:\[\s*)*\{\s*"[^"\n]*"\s*:|\[\s*?(?:[\n"\[\]]|-?[0-9.]+\s*,)')
#: The same for texts that are neither SQL nor CSV, by their first lines.
_OTHER_TEXTS = {
    r"(?i:<!doctype html|<html)": ("a web page", "export the data as CSV"),
    r"<\?xml|<(\w+)[^<>]*>\s*<\w": ("XML", "convert it to CSV first"),
    r"\+-[-+]+\r?\n\||(?!--|/\*|#)[^\n|]*\|.*\n[ :|]*---+[ :]*[|+][-+|: ]*\r?\n": (
        "a table drawn with lines, as in Markdown",
        "export the data as CSV",
    ),
}
_HEAD_SIZE = 1 << 16
_HINT = (
    "name its encoding, such as encoding='cp1252' (Windows in Western Europe), encoding='cp932'"
    " (Japan) or encoding='utf-16-le'"
)


def require_database(path: Path) -> None:
    """Raise `DataError`, which says what the file is, unless it is a SQLite file or empty."""
    with path.open("rb") as file:
        head = file.read(_HEAD_SIZE)
    if not head or head.startswith(_DATABASE):
        return

    for prefix, (kind, hint) in _SIGNATURES.items():
        if head.startswith(prefix):
            raise DataError(f"{path} is {kind}, not a SQLite file", hint=hint)

    is_text = head.startswith(tuple(_BOMS)) or b"\0" not in head
    if is_text:
        hint = "use load for SQL scripts and CSV files"
    else:
        hint = "decrypt it first, if it is encrypted"
    raise DataError(f"{path} is not a SQLite file", hint=hint)


def encoding_of(head: bytes, name: str, wanted: str | None = None) -> str:
    """Return the encoding of a text that begins with `head`: its BOM's, else `wanted` or UTF-8.

    Raises `DataError` if it is not text, or is UTF-16 without a BOM. The message calls it `name`.
    """
    for bom, encoding in _BOMS.items():
        if head.startswith(bom):
            return encoding
    if wanted is not None:
        return wanted

    for prefix, (kind, hint) in _SIGNATURES.items():
        if head.startswith(prefix):
            raise DataError(f"{name} is {kind}", hint=hint)
    if head.count(0) > len(head) / 8:
        raise DataError(f"{name} contains many NUL bytes, so it is not in UTF-8", hint=_HINT)
    return "utf-8"


def refuse_other_kinds(text: str, name: str) -> None:
    """Raise `DataError` if the beginning of a text shows that it is neither SQL nor CSV."""
    head = text[:_HEAD_SIZE].lstrip()
    if _JSON.match(head) and (kind := _kind_of_json(head)):
        raise DataError(f"{name} is {kind}, not SQL or CSV", hint="convert it to CSV first")
    for prefix, (kind, hint) in _OTHER_TEXTS.items():
        if re.match(prefix, head):
            raise DataError(f"{name} is {kind}, not SQL or CSV", hint=hint)


def _kind_of_json(head: str) -> str | None:
    """Return "JSON" or "JSON Lines", or None if only the first value of a row is JSON."""
    import json

    try:
        _, end = json.JSONDecoder().raw_decode(head)
    except (ValueError, RecursionError):  # it goes on behind the head
        return "JSON"

    rest = head[end:].lstrip(" \r")
    if not rest.strip():
        return "JSON"
    return "JSON Lines" if rest.startswith("\n") else None


@contextmanager
def opened_text(path: str | os.PathLike[str], encoding: str | None = None) -> Iterator[TextIO]:
    """Open a text file; without `encoding`, detect it from the first bytes.

    Line ends stay as they are, since some belong to values. Within the block, `DataError` names the
    first line that is not in this encoding.
    """
    with io.BufferedReader(io.FileIO(path), _HEAD_SIZE) as file:
        head = file.peek()  # a pipe can be read only once
        chosen = encoding_of(head, str(path), encoding)
        try:
            text = io.TextIOWrapper(file, chosen, newline=None if _has_cr_endings(head) else "")
        except LookupError:
            raise InterfaceError(f"there is no encoding {encoding!r}", hint=_HINT) from None

        try:
            yield text
        except UnicodeError as error:
            raise _decode_error(str(path), chosen, _bad_line(file, chosen), error) from error


def decoded(data: bytes, name: str, encoding: str | None = None) -> str:
    """Decode a whole text, as `opened_text` does. `name` stands for it in messages."""
    chosen = encoding_of(data[:_HEAD_SIZE], name, encoding)
    try:
        text = data.decode(chosen)
    except LookupError:
        raise InterfaceError(f"there is no encoding {encoding!r}", hint=_HINT) from None
    except UnicodeError as error:
        raise _decode_error(name, chosen, _bad_line(io.BytesIO(data), chosen), error) from error

    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise DataError(f"{name} contains a NUL character in line {line}")
    return text.replace("\r", "\n") if _has_cr_endings(data[:_HEAD_SIZE]) else text


def _has_cr_endings(head: bytes) -> bool:
    """Whether lines end with CR only, which ends no comment in SQL."""
    return b"\r" in head and b"\n" not in head


def _decode_error(name: str, encoding: str, line: int | None, error: Exception) -> DataError:
    location = f"{name}, line {line}" if line else name
    shown = encoding.upper().removesuffix("-SIG")
    return DataError(f"{location} is not in {shown}: {error}", hint=_HINT)


def _bad_line(file: BinaryIO, encoding: str) -> int | None:
    """Return the number of the first line that cannot be decoded.

    Returns None for wide encodings and pipes, where it is not known.
    """
    if encoding.startswith(("utf-16", "utf-32")) or not file.seekable():
        return None
    file.seek(0)
    for number, line in enumerate(file, 1):
        try:
            line.decode(encoding)
        except UnicodeError:
            return number
    return None
