"""Decides whether a dump may replace an existing file.

A dump is marked by its change counter, a field of SQLite's header that may have any value. SQLite
increases the counter when it writes, so a dump in which somebody has stored data loses the mark.
"""

from __future__ import annotations

import errno
import hashlib
import os
from contextlib import suppress
from pathlib import Path

_CHUNK = 1 << 20
_HEADER_SIZE = 100
#: The change counter, and its repetition, which says that the header's page count is valid.
_COUNTERS = (24, 92)
_MARK = b"dqlt"
_SIGNATURE = b"SQLite format 3\0"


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
        reason = (
            "this file is not a dump, or was changed since; name another file, or delete this one"
        )
        raise FileExistsError(errno.EEXIST, reason, str(target))


def keep_owner(target: Path, copy: Path) -> None:
    """If root replaces an account's dump in that account's folder, give `copy` to the account.

    Otherwise its next dump would fail. In a folder of others, anyone may have placed `target`.
    """
    with suppress(FileNotFoundError, PermissionError):  # only root can give a file away
        old = target.stat()
        if old.st_uid == target.resolve().parent.stat().st_uid != copy.stat().st_uid:
            os.chown(copy, old.st_uid, old.st_gid, follow_symlinks=False)


def remove_checksums(target: Path) -> None:
    """Delete the checksum of a dump that has been replaced."""
    for checksum in _checksum_files(target):
        checksum.unlink(missing_ok=True)


def _checksum_files(path: Path) -> set[Path]:
    return {checksum_file(path), checksum_file(path.resolve())}


def _is_dump(path: Path) -> bool:
    """Whether a file has the mark, or matches the checksum that `dqlite-py dump` has written."""
    try:
        with path.open("rb") as file:
            header = file.read(_HEADER_SIZE)
    except PermissionError:
        reason = (
            "this file belongs to another account, or is not readable, so it cannot be recognized"
            " as a dump; change its owner or mode, delete it, or name another file"
        )
        raise FileExistsError(errno.EEXIST, reason, str(path)) from None
    if not header.startswith(_SIGNATURE):
        return False
    if all(header.startswith(_MARK, offset) for offset in _COUNTERS):
        return True
    checksums = [each.read_bytes() for each in _checksum_files(path) if each.is_file()]
    return bool(checksums) and digest(path).encode() in b"".join(checksums)
