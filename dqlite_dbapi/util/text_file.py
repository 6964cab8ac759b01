"""Reads text as UTF-8, with or without its byte-order mark, or in the encoding that the user names.

A file's first bytes never choose the encoding. They only let an error say what the file is.
"""

from __future__ import annotations

import codecs
import io
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO

from dqlite_dbapi.errors import DataError, InterfaceError

#: The encodings that byte-order marks name. The mark of UTF-32 begins with that of UTF-16.
_MARKS = {
    "utf-8": b"\xef\xbb\xbf",
    "utf-32-le": b"\xff\xfe\0\0",
    "utf-32-be": b"\0\0\xfe\xff",
    "utf-16-le": b"\xff\xfe",
    "utf-16-be": b"\xfe\xff",
}
_DATABASE = b"SQLite format 3\0"
#: For the error about a file that could not be read: what it is, and what to do with it.
_OTHER_FILES = {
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
    r"(?i:<!doctype|<html)": ("a web page", "check the download, or export the data as CSV"),
    r"%PDF-": _OTHER_FILES[b"%PDF-"],
    r"<\?xml|<(\w+)[^<>]*>\s*<\w": ("XML", "convert it to CSV first"),
    r"\+-[-+]+\r?\n\||(?!--|/\*|#)[^\n|]*\|.*\n[ :|]*---+[ :]*[|+][-+|: ]*\r?\n": (
        "a table drawn with lines, as in Markdown",
        "export the data as CSV",
    ),
}
_HEAD_SIZE = 1 << 16
_HINT = (
    "save it as UTF-8, or name its encoding, such as encoding='cp1252' (Windows in Western Europe),"
    " encoding='cp932' (Japan) or encoding='utf-16-le'"
)


def require_database(path: Path) -> None:
    """Raise `DataError`, which says what the file is, unless it is a SQLite file or empty."""
    with path.open("rb") as file:
        head = file.read(_HEAD_SIZE)
    if not head or head.startswith(_DATABASE):
        return

    _refuse_other_files(head, str(path), "a SQLite file")
    if marked_encoding(head) or b"\0" not in head:
        hint = "use load for SQL scripts and CSV files"
    else:
        hint = "decrypt it first, if it is encrypted"
    raise DataError(f"{path} is not a SQLite file", hint=hint)


def marked_encoding(head: bytes) -> str | None:
    """Return the encoding whose byte-order mark begins `head`, if any, for an error to name."""
    exact = _marked_with_byte_order(head)
    return exact and exact.removesuffix("-le").removesuffix("-be")


def _marked_with_byte_order(head: bytes) -> str | None:
    return next((name for name, mark in _MARKS.items() if head.startswith(mark)), None)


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
    except ValueError, RecursionError:  # it goes on behind the head
        return "JSON"

    rest = head[end:].lstrip(" \r")
    if not rest.strip():
        return "JSON"
    return "JSON Lines" if rest.startswith("\n") else None


@contextmanager
def opened_text(path: str | os.PathLike[str], encoding: str | None = None) -> Iterator[TextIO]:
    """Open a text file in `encoding`, by default UTF-8, and skip its byte-order mark.

    Line ends stay as they are, since some belong to values. Raises `DataError`, also within the
    block, if the file is not text in this encoding, and `InterfaceError` for an unknown encoding.
    """
    with (
        io.BufferedReader(io.FileIO(path), _HEAD_SIZE) as file,
        _as_text(file, str(path), encoding) as text,
    ):
        yield text


def decoded(data: bytes, name: str, encoding: str | None = None, *, hint: str | None = None) -> str:
    """Decode a whole text, as `opened_text` does. `name` stands for it in messages.

    `hint` replaces the advice to name an encoding, for a caller that has no such option.
    """
    with _as_text(io.BufferedReader(io.BytesIO(data), _HEAD_SIZE), name, encoding, hint) as file:
        text = file.read()
    _refuse_nul(text, data, name, hint)
    return text


@contextmanager
def _as_text(
    file: io.BufferedReader[Any], name: str, encoding: str | None, hint: str | None = None
) -> Iterator[TextIO]:
    head = file.peek()  # a pipe can be read only once
    encoding = encoding or "utf-8"
    try:
        text = io.TextIOWrapper(file, encoding, newline=None if _has_cr_endings(head) else "")
    except LookupError:
        raise InterfaceError(f"there is no encoding {encoding!r}", hint=_HINT) from None

    _refuse_other_mark(head, name, encoding, hint)
    try:
        start = head.decode(encoding, "replace")
        _refuse_nul(start, head, name, hint)
        if start.startswith("\ufeff"):
            text.read(1)
        yield text
    except UnicodeError as error:
        _refuse_other_files(head, name, "text")
        cause = str(error)
        if isinstance(error, UnicodeDecodeError) and file.seekable():
            # Python counts from the start of the chunk that it has just read.
            offset = file.tell() - len(error.object) + error.start
            cause = f"it has the byte {error.object[error.start]:#04x} at offset {offset}"
        message = f"{name} is not in {encoding.upper()}: {cause}"
        raise DataError(message, hint=hint or _HINT) from error


def _refuse_other_mark(head: bytes, name: str, encoding: str, hint: str | None) -> None:
    """Raise `DataError` if a byte-order mark contradicts `encoding`.

    An encoding such as cp1252, or the other byte order, would garble the text silently.
    """
    marked, exact = marked_encoding(head), _marked_with_byte_order(head)
    codec = codecs.lookup(encoding).name.removesuffix("-sig")
    if not (marked and exact) or codec in (marked, exact):
        return

    found = exact if codec.startswith(marked) else marked
    advice = f"name its encoding with encoding='{marked}', or save it as {encoding.upper()}"
    raise DataError(f"{name} is in {found.upper()}, not in {encoding.upper()}", hint=hint or advice)


def _refuse_nul(text: str, head: bytes, name: str, hint: str | None) -> None:
    """Raise `DataError` for NUL: binary files and UTF-16 without a mark may be valid UTF-8."""
    if "\0" in text:
        _refuse_other_files(head, name, "text")
        line = text.count("\n", 0, text.index("\0")) + 1
        likely = "utf-16-be" if head.startswith(b"\0") else "utf-16-le"
        advice = hint or f"save it as UTF-8, or name encoding='{likely}'"
        raise DataError(
            f"{name} contains a NUL character in line {line}", hint=f"if it is in UTF-16, {advice}"
        )


def _refuse_other_files(head: bytes, name: str, wanted: str) -> None:
    """Raise `DataError` if `head` shows what a file is that could not be read as `wanted`."""
    for prefix, (kind, hint) in _OTHER_FILES.items():
        if head.startswith(prefix):
            raise DataError(f"{name} is {kind}, not {wanted}", hint=hint)


def _has_cr_endings(head: bytes) -> bool:
    """Whether lines end with CR only, which ends no comment in SQL."""
    return b"\r" in head and b"\n" not in head
