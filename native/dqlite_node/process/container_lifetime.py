"""Ranks a process by its place in the member's container, which exits with its main process."""

from __future__ import annotations

import os
from contextlib import suppress
from enum import IntEnum
from pathlib import Path

_HOST_NAMESPACE = 0xEFFFFFFC  #: the kernel's fixed inode for its first PID namespace


class Rank(IntEnum):
    """How certain it is that the member's container keeps running as long as a process does."""

    OUTSIDE = 0
    ENTERED = 1  #: as by `docker exec`
    DESCENDANT = 2  #: of the main process; or any process, if there is no container
    MAIN = 3


def is_in_container() -> bool:
    """Whether this process is in a PID namespace, where the end of process 1 kills all others."""
    with suppress(OSError):
        return os.stat("/proc/self/ns/pid").st_ino != _HOST_NAMESPACE
    return False


def rank_of(pid: int) -> Rank:
    """Return the rank of a socket's peer, whose id is 0 if it is outside."""
    if pid <= 1:
        return Rank.MAIN if pid else Rank.OUTSIDE
    with suppress(OSError):
        while pid > 1:  # a parent outside has the id 0
            pid = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()[1])
    return Rank.DESCENDANT if pid else Rank.ENTERED
