"""Stops a shared member before its last program has exited.

After that, a shell may copy the directory, and the end of a container kills all its processes.

`atexit` would be too early: other exit handlers and destructors may still commit. So the object
that does it is kept in `sys`, the last module that Python clears. By then no other thread runs, and
the names of this module are gone. So is `logging`: the members' last warnings go to standard error.
"""

from __future__ import annotations

import _socket
import os
import posix
import sys
from contextlib import suppress
from logging import WARNING, Logger
from threading import TIMEOUT_MAX

from dqlite_node import channel
from dqlite_node.channel_messages import StopRequest
from dqlite_node.pinned_directory import PINNED

TIMEOUT = 30.0  #: seconds for each member, after its hand-over


class _Channel:
    """The channel to a shared member. It keeps all that it needs in attributes."""

    def __init__(self, descriptor: int, message: StopRequest) -> None:
        self._descriptor = descriptor
        self._pid = os.getpid()

        # Forked processes inherit this pipe with the channel, so it tells whether any is left.
        self._pipe = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self._inodes = {each: os.fstat(each).st_ino for each in (descriptor, *self._pipe)}

        self._message = channel.encode(message)
        self._timeout = min(message["seconds"] + TIMEOUT, TIMEOUT_MAX)
        self._chunk = channel.CHUNK
        self._flags = _socket.MSG_NOSIGNAL

        # Functions in C, which gevent and eventlet do not replace.
        self._getpid = posix.getpid
        self._fstat = posix.fstat
        self._dup = posix.dup
        self._read = posix.read
        self._close = posix.close
        self._socket = _socket.socket

    def _is_open(self) -> bool:
        """Whether the descriptors still belong to the same files.

        A daemon may have closed all descriptors, and opened others. Raises OSError if one is
        closed.
        """
        return all(self._fstat(each).st_ino == inode for each, inode in self._inodes.items())

    def close_pipe(self) -> None:
        with suppress(OSError):
            if self._is_open():
                for each in self._pipe:
                    os.close(each)

    def stop(self) -> None:
        """Detach, and wait until the channel closes: at once if other programs are attached.

        Raises BlockingIOError, and does nothing, if a forked process still has the channel.
        """
        if self._pid != self._getpid() or not self._is_open():
            return

        # The read finds the end of the pipe only if no forked process has it open.
        self._close(self._pipe[1])
        self._read(self._pipe[0], 1)

        connection = self._socket(fileno=self._dup(self._descriptor))
        try:
            connection.settimeout(self._timeout)
            connection.sendall(self._message, self._flags)
            while connection.recv(self._chunk):
                pass
        finally:
            connection.close()


class UnreadLog:
    """A member's log from the byte `offset` on. Its warnings are printed at exit, until `close`."""

    def __init__(self, descriptor: int, offset: int, logger: Logger) -> None:
        self.descriptor = descriptor
        self.offset = offset
        self._logger = logger
        self.member = ""  #: as messages name it
        self.folder = ""  #: as messages name it
        self.level = WARNING  #: the lowest that is printed

        # These are attributes, since the module's names are gone when `print_warnings` runs.
        self._pid = os.getpid()
        self._pinned = PINNED
        self._getpid = posix.getpid
        self._fstat = posix.fstat
        self._pread = posix.pread
        self._write = posix.write

        with suppress(OSError):
            self._inodes = {each: os.fstat(each).st_ino for each in (descriptor, 2)}
            if sys.__stderr__:  # else any file may have got its descriptor
                _logs.add(self)

    def close(self) -> None:
        """Close the descriptor."""
        _logs.discard(self)
        os.close(self.descriptor)

    def parse(self, line: bytes) -> tuple[int, str]:
        """Return the level of a line, 0 if it has none, and its text."""
        whole = line.decode(errors="replace").rstrip().replace(self._pinned, self.folder)
        prefix, _, text = whole.partition(">")
        has_level = prefix.startswith("<") and prefix[1:].isdecimal()
        return (int(prefix[1:]), text) if has_level else (0, whole)

    def with_name(self, text: str) -> str:
        """Return a text so that it names the member."""
        return text if text.startswith((self.member, "member @")) else f"{self.member}: {text}"

    def print_warnings(self) -> None:
        """Write to standard error, unless this is a fork, or has other files open.

        Raises OSError if the log or standard error is closed.
        """
        is_same = all(self._fstat(each).st_ino == inode for each, inode in self._inodes.items())
        if not is_same or self._pid != self._getpid():
            return

        size = self._fstat(self.descriptor).st_size
        rest = self._pread(self.descriptor, size, self.offset if self.offset <= size else 0)
        for level, text in map(self.parse, rest.splitlines()):
            if level >= self.level and not self._logger.disabled:
                self._write(2, f"{self.with_name(text)}\n".encode(errors="replace"))


class _ExitStop:
    def __init__(self) -> None:
        self.channels: dict[object, _Channel] = {}
        self.logs: set[UnreadLog] = set()

    def __del__(self) -> None:
        for each in self.channels.values():
            try:
                each.stop()
            except OSError:  # the member has ended, or does so when the channel is closed
                continue
        for log in self.logs:
            try:
                log.print_warnings()
            except OSError:  # standard error is closed
                continue


# A second import must not replace the object, since that would stop the members.
_channels = vars(sys).setdefault("_dqlite_stop_at_exit", _ExitStop()).channels
_logs = vars(sys)["_dqlite_stop_at_exit"].logs


def stop_at_exit(connection: _socket.socket, message: StopRequest) -> None:
    """Leave the member of this channel when the program exits, and wait if it stops."""
    with suppress(OSError):  # no descriptor is free: the member ends a moment later
        _channels[connection] = _Channel(connection.fileno(), message)


def forget(connection: _socket.socket) -> None:
    """Undo `stop_at_exit`, if it was called. Call this before the socket is closed."""
    if registered := _channels.pop(connection, None):
        registered.close_pipe()
