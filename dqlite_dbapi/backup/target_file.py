"""Decides whether a dump may replace an existing file.

A dump is marked by its change counter, a field of SQLite's header that may have any value. SQLite
increases the counter when it writes, so a dump in which somebody has stored data loses the mark.
"""

from __future__ import annotations

import errno
import hashlib
import os
from contextlib import closing, suppress
from pathlib import Path

from dqlite_dbapi.backup import schema_stubs
from dqlite_dbapi.util.escaping import file_uri, get_logger

_CHUNK = 1 << 20
_HEADER_SIZE = 100
#: The change counter, and its repetition, which says that the header's page count is valid.
_COUNTERS = (24, 92)
_MARK = b"dqlt"
_SIGNATURE = b"SQLite format 3\0"
_VERSIONS = slice(18, 20)  #: both are 1, unless the file is in WAL mode

_log = get_logger("dqlite_dbapi.snapshot")


def checksum_file(path: Path) -> Path:
    """Return the path of a file's checksum, which has the format of `sha256sum`."""
    return path.with_name(f"{path.name}.sha256")


def digest(path: Path) -> str:
    """Return the SHA-256 of a file, in hexadecimal."""
    sha256 = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(_CHUNK):
            sha256.update(chunk)
    return sha256.hexdigest()


def has_content(path: Path) -> bool:
    """Whether there is a file that is not empty."""
    return path.is_file() and path.stat().st_size > 0


def mark(copy: Path) -> None:
    """Mark a finished copy, which no connection has open, as a dump."""
    with copy.open("r+b") as file:
        for offset in _COUNTERS:
            file.seek(offset)
            file.write(_MARK)


def check_replaceable(target: Path) -> None:
    """Raise FileExistsError if `target` has content, and is not an unchanged dump."""
    if has_content(target) and not _is_dump(target):
        raise _not_a_dump(target)


def make_way(target: Path, copy: Path) -> None:
    """Like `check_replaceable`, but accept a file that may be an earlier state of `copy`.

    The functions of earlier releases have left neither a mark nor a checksum. Nothing proves that
    such a file is a dump, so it is kept under another name.
    """
    if not has_content(target) or _is_dump(target):
        return

    real = target.resolve()
    kept = real.with_name(f"{real.name}.old")
    if os.path.lexists(kept) or not _resembles(real, copy):
        raise _not_a_dump(target)
    real.rename(kept)
    _log.warning("%s was not marked as a dump, so it is kept as %s", target, kept)


def _header(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_HEADER_SIZE)


def _is_dump(path: Path) -> bool:
    """Whether a file has the mark, or matches the checksum that `dqlite-py dump` has written."""
    header = _header(path)
    if not header.startswith(_SIGNATURE):
        return False
    if all(header.startswith(_MARK, offset) for offset in _COUNTERS):
        return True
    checksum = checksum_file(path)
    return checksum.is_file() and digest(path).encode() in checksum.read_bytes()


def _resembles(old: Path, new: Path) -> bool:
    """Whether `old` is a SQLite file that is not in use, and has only tables that `new` has too."""
    import sqlite3

    def tables(path: Path) -> set[str]:
        uri = f"{file_uri(path)}?immutable=1"
        with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as database:
            schema = schema_stubs.definitions(database)
        return {each.name for each in schema if each.kind == "table"}

    if _header(old)[_VERSIONS] == b"\1\1" and not has_content(Path(f"{old}-journal")):
        with suppress(sqlite3.Error):
            return tables(old) <= tables(new)
    return False


def _not_a_dump(target: Path) -> FileExistsError:
    reason = "this file is not a dump, or was changed since; name another file, or delete this one"
    return FileExistsError(errno.EEXIST, reason, str(target))
