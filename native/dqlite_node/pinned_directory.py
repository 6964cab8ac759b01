"""Keeps a member writing to its own directory, even if that is renamed or replaced.

libdqlite and the member open files by path. It takes the member a short time to notice a rename,
and meanwhile it must not write into a backup that now has the old name. So it uses its working
directory, which the kernel holds by inode. Messages are rewritten to show the real path.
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
