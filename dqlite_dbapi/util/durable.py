"""File and folder operations that are on disk when they return; all raise OSError.

After a power cut, a file system has what was synced, and any part of the rest, in any order. The
content of a file and its name in a folder are synced separately.
"""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


def sync(path: Path) -> None:
    """Write the content of a file to disk, or the names in a folder."""
    # Windows cannot open folders, and syncs only what is open for writing.
    if os.name == "nt" and path.is_dir():
        return

    try:
        descriptor = os.open(path, os.O_RDWR if os.name == "nt" else os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        # A user may write to a folder without the right to read it, and some network file systems
        # cannot sync folders. Nothing more can be done there.
        if error.errno not in (errno.EACCES, errno.EINVAL) or not path.is_dir():
            raise


def sync_tree(path: Path) -> None:
    """Write a file to disk, or a folder with all files in it; links are not followed."""
    if path.is_symlink() or not (path.is_file() or path.is_dir()):
        return
    if path.is_dir():
        for each in path.iterdir():
            sync_tree(each)
    sync(path)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Create a folder and its parents, where they are missing; `mode` is for the folder itself."""
    missing = [each for each in (path, *path.parents) if not each.exists()]
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for each in missing:
        sync(each.parent)


def write_file(path: Path, content: bytes, *, is_shared: bool = False, mode: int = 0o600) -> None:
    """Replace a small file in one step. The new file has `mode`, less the umask.

    `is_shared`: others may write it at the same time. A kill may then leave a hidden file behind;
    otherwise it leaves `NAME.new`, which the next call uses again.
    """
    name = f".{path.name}.{os.urandom(8).hex()}" if is_shared else f"{path.name}.new"
    new = path.with_name(name)
    try:
        with open(new, "wb", opener=lambda path, flags: os.open(path, flags, mode)) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        new.replace(path)
    except BaseException:
        new.unlink(missing_ok=True)
        raise
    sync(path.parent)


def set_flag(path: Path) -> None:
    """Create an empty file (mode 0600), after the earlier changes of names in its folder."""
    sync(path.parent)
    path.touch(mode=0o600)
    sync(path.parent)


def clear_flag(path: Path) -> None:
    """Remove a file if it exists, after the earlier changes of names in its folder."""
    sync(path.parent)
    path.unlink(missing_ok=True)
    sync(path.parent)
