"""Keeps a member with its directory when that is moved, and away from what takes its place.

libdqlite and the member open files by their paths. A member notices a move only after a moment, in
which it must not write into a backup that has got the old name. So it works through its working
directory, which the kernel holds by its inode. Messages get the real path back.
"""

from __future__ import annotations

import os

from dqlite_node.channel import OWN_DIRECTORY

PINNED = "/proc/self/cwd"


def pin(folder: str) -> str:
    """Return a path that leads to this folder for the rest of the process's life."""
    os.chdir(folder)
    return PINNED if os.path.isdir(PINNED) else folder


def with_real_path(text: str, folder: str | None = None) -> str:
    """Return a message with `folder` in place of the path from `pin`; by default this member's."""
    return text.replace(PINNED, folder or os.environ.get(OWN_DIRECTORY, PINNED))
