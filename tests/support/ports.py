"""Loopback ports that nobody has used before in this run of the tests.

The system hands out a port again as soon as it is closed. But an address outlives its server: the
driver remembers which cluster was there, and the members of any worker go on dialling a dead peer.
So each process leases blocks of ports below those of the system, and takes each port once.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from itertools import cycle

from dqlite_node import local_cluster

_BLOCK = 200
_BLOCKS = range(12000, 32000, _BLOCK)  # Linux begins at 32768
_reserve = local_cluster.reserve_port
# A lease is a lock on one byte. The file is opened now, since tests count their descriptors.
_leases = os.open(
    f"{tempfile.gettempdir()}/dqlite-test-ports-{os.getuid()}", os.O_RDWR | os.O_CREAT, 0o600
)


def _lease(block: int) -> bool:
    """Claim a block until this process ends; False if another process has it."""
    try:
        fcntl.lockf(_leases, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, block)
    except OSError:
        return False
    return True


def _numbers() -> Iterator[int]:
    """Yield the ports of this process. Only if no block is left do they come a second time."""
    first = os.getpid() % len(_BLOCKS)  # so that a run does not inherit the last one's ports
    own: list[int] = []
    for block in (*_BLOCKS[first:], *_BLOCKS[:first]):
        if _lease(block):
            own += range(block, block + _BLOCK)
            yield from own[-_BLOCK:]
    yield from cycle(own)


_unused = _numbers()
_lock = threading.Lock()


def reserve_port(port: int = 0) -> socket.socket:
    """Do as the function of `dqlite_node.local_cluster`, but for 0 choose a port that is new."""
    if port:
        return _reserve(port)
    with _lock:
        for _, number in zip(range(_BLOCK), _unused, strict=False):
            with suppress(OSError):  # some other program of this machine has it
                return _reserve(number)
    raise OSError(errno.EADDRINUSE, f"no free port from {_BLOCKS.start} to {_BLOCKS.stop}")


def listener(backlog: int = 128) -> socket.socket:
    """Listen on a port that is new."""
    reserved = reserve_port()
    reserved.listen(backlog)
    return reserved


def use_for_members() -> None:
    """Give such ports to each `LocalCluster`, and to all who import its `reserve_port` later."""
    local_cluster.reserve_port = reserve_port
