"""Notices that a member runs short of file descriptors or memory, before it fails."""

from __future__ import annotations

import errno
import os
import resource

from dqlite_node.binding import libdqlite
from dqlite_node.process.memory_budget import MIB, measure

RESERVE = 0.05  #: the share that should be free
_DESCRIPTORS = "/proc/self/fd"


def shortage() -> str:
    """Return a warning if a resource is low, else "". The text stays the same while it is low."""
    limit = descriptor_limit()
    try:
        # The size is their number since Linux 6.2, and 0 before.
        used = os.stat(_DESCRIPTORS).st_size or len(os.listdir(_DESCRIPTORS))
        is_short = used > limit * (1 - RESERVE)
        sizes = list(measure())
    except OSError as error:
        if error.errno != errno.EMFILE:
            raise
        is_short = True
        sizes = []

    if is_short:
        return (
            f"nearly all of its {limit} file descriptors are in use: raise the limit (LimitNOFILE)"
        )

    clients, max_clients = libdqlite.clients()
    if clients > max_clients * (1 - RESERVE):
        return (
            f"clients have nearly all connections that its {limit} file descriptors allow: close"
            " unused ones, or raise the limit (LimitNOFILE)"
        )

    for total, free in sizes:
        if free < total * RESERVE:
            return f"nearly all of the {total // MIB} MiB of memory are in use"
    return ""


def descriptor_limit() -> int:
    """Return how many file descriptors this process may have."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
