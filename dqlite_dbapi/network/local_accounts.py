"""Tells which account is at the other end of a socket on this machine. Linux only."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple

_CREDENTIALS = Struct("iII")
_DEFAULT_OVERFLOW = 65534
_ALL_IDS = 2**32 - 1
_NS_GET_USERNS = 0xB701  # see ioctl_nsfs(2)


class Peer(NamedTuple):
    """The process at the other end of a Unix socket. `pid` is 0 if it is in another container."""

    pid: int
    uid: int
    gid: int

    @classmethod
    def of(cls, connection: socket.socket) -> Peer:
        """Ask the kernel."""
        packed = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        return cls(*_CREDENTIALS.unpack(packed))

    def runs_as(self, *uids: int) -> bool:
        """Whether it certainly has one of these user ids."""
        if self.uid not in uids:
            return False
        if not is_ambiguous(self.uid):
            return True
        with suppress(OSError):
            if self.pid > 0:
                os.kill(self.pid, 0)  # which sends nothing, and compares the real accounts
                return True
        return False


def is_ambiguous(uid: int) -> bool:
    """Whether the sockets of other accounts can show this user id, too.

    In a user namespace, the kernel reports each account that it does not map as 65534. Such
    accounts have sockets only in a network that is shared with the outside.
    """
    overflow = _DEFAULT_OVERFLOW
    with suppress(OSError, ValueError):
        overflow = int(Path("/proc/sys/kernel/overflowuid").read_bytes())
    if uid != overflow:
        return False

    try:
        ranges = Path("/proc/self/uid_map").read_bytes().splitlines()
    except OSError:  # a kernel without user namespaces
        return False
    return sum(int(each.split()[2]) for each in ranges) < _ALL_IDS and not _has_own_network()


def _has_own_network() -> bool:
    import fcntl  # Windows has none

    try:
        with open("/proc/self/ns/net", "rb", buffering=0) as network:
            os.close(fcntl.ioctl(network, _NS_GET_USERNS))  # it fails for an outer user namespace
    except OSError:
        return False
    return True
