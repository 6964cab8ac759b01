"""Locates a member's files: in the data directory itself, or in its subfolder."""

from __future__ import annotations

import os
from pathlib import Path

SUBFOLDER = "member.dqlite"
#: A file beside the member's others. Beside the subfolder, a folder of this name marks that layout:
#: no member can open it as its lock, and so start an empty database there.
LOCK_FILE = "member.lock"


def member_folder(directory: str | os.PathLike[str]) -> Path:
    """Return the folder with the member's files, or the directory if it has no member yet."""
    subfolder = Path(directory, SUBFOLDER)
    is_nested = os.path.lexists(subfolder) or os.path.isdir(Path(directory, LOCK_FILE))
    return subfolder if is_nested else Path(directory)


def directory_of(folder: Path) -> Path:
    """Return the data directory, as users name it, for a result of `member_folder`."""
    return folder.parent if folder.name == SUBFOLDER else folder
