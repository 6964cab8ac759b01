"""Errors for files of a data directory that are damaged or cannot be read; each names its file."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dqlite_node.data.directory.contents import damage_hint
from dqlite_node.data.directory.file_names import BASE
from dqlite_node.errors import NodeError, NodeStartError

#: Errors that concern a file's content, unlike a lack of rights or descriptors.
BAD_SECTORS = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)
SHORTAGE_HINT = (
    "the data may be intact: repair the disk or raise this machine's limits, and start again"
)
LIMITS_HINT = "the data may be intact: raise the limits of the process, and start again"
_DIRECT_IO_HINT = "members need direct I/O: put the data directory on ext4, XFS or btrfs"
_UNKNOWN_HINT = "the data may be intact: keep the directory, fix the cause, and start again"

#: Words in libdqlite's messages which show that the system has refused a resource.
_SHORTAGES = ("permission denied", "not writable", "space", "read-only")
_LIMITS = ("memory", "open files", "file descriptors")
#: Words which show that libdqlite has read a file, and found its content wrong.
_DAMAGE = (
    *("checksum mismatch", "format version", "in preamble", "is corrupted", "is malformed"),
    *("file is empty", "file has only", "short read", "entries (expected"),
    *("unexpected closed segment", "past last snapshot", "behind last snapshot"),
    *("version is set to zero", "both at version", " has size "),
)


def start_hint(error: NodeError, directory: str) -> str:
    """Say what to do after a failed start. Only proven damage justifies giving up any data."""
    message = error.message.replace(directory, "").lower()

    def mentions(*phrases: str) -> bool:
        return any(phrase in message for phrase in phrases)

    if mentions("i/o error", "input/output error"):
        return unreadable_hint(directory)
    if mentions(" is damaged: "):
        return error.hint or damage_hint(directory)
    if mentions(*_LIMITS):
        return LIMITS_HINT
    if mentions(*_SHORTAGES):
        return SHORTAGE_HINT
    if mentions("unsupported file system"):
        return _DIRECT_IO_HINT
    return error.hint or (damage_hint(directory) if mentions(*_DAMAGE) else _UNKNOWN_HINT)


def unreadable_hint(directory: Path | str) -> str:
    """Say what to do after an error of the disk."""
    return (
        f"{SHORTAGE_HINT}. If a file stays unreadable and other members have the data, move"
        f" {directory} away: the member joins as a new one. A sole member needs a backup"
    )


def damaged(path: Path, reason: str) -> NodeStartError:
    """Return the error for a data directory, a file in it, or one in its folder `base`."""
    directory = path if path.is_dir() else path.parent  # a file may be missing
    if directory.name == BASE:
        directory = directory.parent
    return NodeStartError(f"{path} is damaged: {reason}", hint=damage_hint(directory))


@contextmanager
def reading(path: Path) -> Iterator[None]:
    """Add the file name to an OSError from the block; errors of `read` lack it."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise


def read_whole(path: Path) -> bytes:
    """Return the content of a file; an OSError names it."""
    with reading(path):
        return path.read_bytes()
