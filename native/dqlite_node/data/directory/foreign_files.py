"""Distinguishes a member's files from the user's, in a directory that contains both.

Most names prove that a member has made the file. Where users could choose the same name, such as
`users.json` or `history`, the content decides. A damaged file still counts as the member's.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import IO

from dqlite_dbapi.util.data_directory import SUBFOLDER
from dqlite_node.data.directory.file_names import ANY_NAME, SNAPSHOT, TEMPORARY, look_up
from dqlite_node.errors import NodeStartError

_SAMPLE = 4096  #: bytes


def temporary_file(directory: Path) -> IO[bytes]:
    """Open a file without a name. On some file systems it has one at first, which a kill leaves."""
    return tempfile.TemporaryFile(prefix=TEMPORARY, dir=directory)


def is_own(path: Path) -> bool:
    """Whether a member has made this entry of a data directory; for a folder, all that is in it."""
    if path.is_dir():
        return own_paths(path) == [path]
    if SNAPSHOT.fullmatch(path.name) and os.path.exists(f"{path}.meta"):
        return True

    kind = look_up(path.name)
    if kind is None or kind.is_folder:
        return False
    return kind.signature is None or _has_signature(path, kind.signature)


def has_own_content(path: Path) -> bool:
    """Whether this is a member's file, and not empty: an empty one could be anybody's."""
    return path.is_file() and path.stat().st_size > 0 and is_own(path)


def _has_signature(path: Path, signature: bytes) -> bool:
    try:
        with path.open("rb") as file:
            sample = file.read(_SAMPLE)
            size = os.fstat(file.fileno()).st_size
    except OSError:  # the file's reader reports that
        return True
    is_allocated = path.name.startswith("open-") and size % _SAMPLE == 0
    return is_allocated or not sample.strip(b"\0") or bool(re.search(signature, sample, re.S))


def own_paths(path: Path) -> list[Path]:
    """Return `[path]` if it belongs to the member entirely; else the member's files in it."""
    if not path.is_dir():
        return [path] if path.exists() and is_own(path) else []

    kind = look_up(path.name)
    if kind is None or not kind.is_folder:
        return []
    if kind.contents == ANY_NAME:
        return [path]

    content = list(path.iterdir())
    if kind.contents:
        own = [each for each in content if re.fullmatch(kind.contents, each.name)]
    else:
        own = [each for each in content if is_own(each)]
    return [path] if own == content else own


def own_files(directory: Path) -> list[Path]:
    """Return the member's files and folders in a data directory."""
    return [entry for path in directory.iterdir() for entry in own_paths(path)]


def snapshot_files(directory: Path) -> list[Path]:
    """Return the files of the member's snapshots; the user's may have a date in their names."""
    paths = directory.glob("snapshot-*")
    return sorted(path for path in paths if SNAPSHOT.fullmatch(path.name) and not is_foreign(path))


def is_foreign(path: Path) -> bool:
    """Whether the path exists and belongs to the user, so that the member must not replace it."""
    return path.exists() and not is_own(path) and path.parent.resolve().name != SUBFOLDER


def remove_own(path: Path) -> None:
    """Remove what the member has made of a file or folder, as far as the disk allows."""
    with suppress(OSError):
        for entry in own_paths(path):
            if entry.is_dir():
                shutil.rmtree(entry, ignore_errors=True)
            else:
                entry.unlink()


def move_files(paths: list[Path], directory: Path, target: Path) -> None:
    """Move `paths` from `directory` to the same relative paths in `target`."""
    for path in paths:
        new = target / path.relative_to(directory)
        new.parent.mkdir(mode=0o700, exist_ok=True)
        path.rename(new)


def check_not_foreign(path: Path) -> None:
    """Raise NodeStartError if the user has a file or folder under a name that the member needs."""
    if is_foreign(path):
        raise NodeStartError(
            f"{path} was not made by the member, which needs that name",
            hint="rename it, or move it out of the data directory",
        )


def check_reserved_names(directory: Path) -> None:
    """Raise NodeStartError for a file of the user's that a start would take for the member's."""
    for name in os.listdir(directory):
        if (kind := look_up(name)) and kind.is_reserved:
            check_not_foreign(directory / name)
