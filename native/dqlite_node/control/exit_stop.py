"""Stops a private member when its last program exits, so that the directory is at rest by then.

`atexit` would be too early: other exit handlers and destructors may still commit. So the object
that does it hangs on `sys`, the last module that Python clears. By then no other thread runs, and
the names of this module are gone.
"""

from __future__ import annotations

import _socket
import os
import sys

from dqlite_node import channel

TIMEOUT = 30.0  #: seconds for each member


class _ExitStop:
    """The channels to private members, each with its process's id and the socket's inode."""

    def __init__(self) -> None:
        self.channels: dict[object, tuple[int, int, int]] = {}
        self._order = channel.encode({"stop": channel.NOTHING, "seconds": 0})
        self._timeout, self._chunk, self._flags = TIMEOUT, channel.CHUNK, _socket.MSG_NOSIGNAL
        # Functions in C, which gevent and eventlet do not replace.
        self._getpid, self._fstat, self._dup = os.getpid, os.fstat, os.dup
        self._socket = _socket.socket

    def __del__(self) -> None:
        for descriptor, pid, inode in self.channels.values():
            try:
                # A daemon may have closed all descriptors, and opened others.
                if pid == self._getpid() and self._fstat(descriptor).st_ino == inode:
                    self._stop(self._socket(fileno=self._dup(descriptor)))
            except OSError:  # the member has ended, or does so when this process is gone
                continue

    def _stop(self, connection: _socket.socket) -> None:
        """Leave, and wait for the end of the channel: at once if the member has other users."""
        try:
            connection.settimeout(self._timeout)
            connection.sendall(self._order, self._flags)
            while connection.recv(self._chunk):
                pass
        finally:
            connection.close()


_channels = vars(sys).setdefault("_dqlite_exit_stop", _ExitStop()).channels


def stop_at_exit(connection: _socket.socket) -> None:
    """Leave the member of this channel when the program exits, and wait if it stops."""
    descriptor = connection.fileno()
    _channels[connection] = descriptor, os.getpid(), os.fstat(descriptor).st_ino


def forget(connection: _socket.socket) -> None:
    """Undo `stop_at_exit`, if it was called."""
    _channels.pop(connection, None)
