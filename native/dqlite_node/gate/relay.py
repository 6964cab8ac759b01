"""One connection through the gate: carries bytes between a peer and libdqlite."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.network.liveness import discard_unsent, is_silent
from dqlite_node.gate.loop import GONE, IN, OUT, EventLoop

#: The most plain bytes in one TLS record. A shorter read would leave some in OpenSSL's buffer,
#: where epoll does not see them.
RECORD = 16384
CHUNK = 65536
HIGH = 262144  #: bytes that may wait for one side; above that the other side is not read
LINGER = 5.0  #: seconds to deliver the remaining bytes after one side has closed
_NOT_READY = (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError)

#: Returns what may pass of the peer's bytes; raises Hangup to close the connection.
Filter = Callable[[bytes], bytes]


class Hangup(Exception):
    """Raised by a filter to close the connection; the peer gets `answer` first."""

    def __init__(self, reason: str, answer: bytes = b"") -> None:
        super().__init__(reason)
        self.answer = answer


class Relay:
    """Carries bytes until one side closes; make and use it in the event loop's thread only."""

    def __init__(
        self,
        loop: EventLoop,
        outer: socket.socket,
        inner: socket.socket,
        check: Filter,
        ended: Callable[[Relay, BaseException | None], None],
        silence: float,
    ) -> None:
        """`outer`: the peer, after its handshake if it uses TLS. `inner`: libdqlite.

        `ended` is called at the end, with the error or, after an orderly end, with None.
        `silence`: seconds for which the peer's machine may answer no packet.
        """
        self._loop, self._outer, self._inner = loop, outer, inner
        self._check, self._ended, self._silence = check, ended, silence
        self._to_outer, self._to_inner = bytearray(), bytearray()
        self._reason: BaseException | None = None
        self._deadline: float | None = None
        self._closed = False
        self._masks = [int(IN), int(IN)]
        outer.setblocking(False)
        inner.setblocking(False)
        loop.watch(outer.fileno(), IN, self._on_outer)
        loop.watch(inner.fileno(), IN, self._on_inner)

    def begin_with(self, received: bytes) -> None:
        """Pass on what was read from the peer before this relay was made."""
        try:
            self._to_inner += self._check(received)
        except Hangup as hangup:
            self._end(hangup, answer=hangup.answer)
        else:
            self._settle()

    def tick(self, now: float) -> None:
        """Close the connection if the peer has gone, or the last bytes took LINGER seconds."""
        if self._deadline is not None and now > self._deadline:
            self.close(self._reason)
        elif is_silent(self._outer, self._silence):
            discard_unsent(self._outer)
            self.close(TimeoutError("the peer's machine does not answer"))

    def close(self, reason: BaseException | None = None) -> None:
        """Close both sides now."""
        if self._closed:
            return
        self._closed = True
        for side in (self._outer, self._inner):
            self._loop.forget(side.fileno())
        if isinstance(self._outer, ssl.SSLSocket):
            with suppress(OSError, ValueError):
                self._outer.unwrap()  # after an error, it also empties OpenSSL's queue of errors
        self._outer.close()
        self._inner.close()
        self._ended(self, reason)

    def _on_outer(self, mask: int) -> None:
        try:
            if self._deadline is not None and mask & GONE:
                self._ignore(0, self._outer, self._to_outer)
            if self._to_outer:
                self._flush_outer()
            if mask != OUT and self._deadline is None:
                self._pull_outer()
        except Hangup as hangup:
            self._end(hangup, answer=hangup.answer)
        except OSError as error:
            self.close(error)
        else:
            self._settle()

    def _on_inner(self, mask: int) -> None:
        try:
            if self._deadline is not None and mask & GONE:
                self._ignore(1, self._inner, self._to_inner)
            if self._to_inner:
                self._flush_inner()
            if mask != OUT and self._deadline is None:
                self._pull_inner()
        except OSError as error:
            self.close(error)
        else:
            self._settle()

    def _pull_outer(self) -> None:
        try:
            chunk = self._outer.recv(RECORD)
        except _NOT_READY:
            return
        if not chunk:
            self._end(None)
            return
        self._outer.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        passed = self._check(chunk)
        if passed:
            self._to_inner += passed
            self._flush_inner()

    def _pull_inner(self) -> None:
        try:
            chunk = self._inner.recv(CHUNK)
        except BlockingIOError:
            return
        if not chunk:
            self._end(None)
            return
        self._to_outer += chunk
        self._flush_outer()

    def _flush_outer(self) -> None:
        # OpenSSL needs the same bytes again after an interrupted write: `_to_outer` only grows.
        with suppress(*_NOT_READY):
            sent = self._outer.send(self._to_outer)
            del self._to_outer[:sent]

    def _flush_inner(self) -> None:
        with suppress(BlockingIOError):
            sent = self._inner.send(self._to_inner)
            del self._to_inner[:sent]

    def _ignore(self, side: int, connection: socket.socket, waiting: bytearray) -> None:
        """Stop watching a closed side, which epoll would report again and again."""
        self._loop.forget(connection.fileno())
        self._masks[side] = -1
        waiting.clear()

    def _end(self, reason: BaseException | None, answer: bytes = b"") -> None:
        """Stop reading, and close when the remaining bytes are delivered."""
        self._reason = reason
        self._deadline = time.monotonic() + LINGER
        try:
            if answer:
                self._to_outer += answer
                self._flush_outer()
        except OSError as error:
            self._reason = error
            self._to_outer.clear()
        self._settle()

    def _settle(self) -> None:
        """Choose the events to wait for, or close the connection if there are none."""
        if self._closed:
            return
        reads = self._deadline is None
        if not reads and not self._to_outer and not self._to_inner:
            self.close(self._reason)
            return
        outer = (IN if reads and len(self._to_inner) < HIGH else 0) | (OUT if self._to_outer else 0)
        inner = (IN if reads and len(self._to_outer) < HIGH else 0) | (OUT if self._to_inner else 0)
        masks = self._masks
        if outer != masks[0] and masks[0] >= 0:
            self._loop.change(self._outer.fileno(), outer)
            masks[0] = outer
        if inner != masks[1] and masks[1] >= 0:
            self._loop.change(self._inner.fileno(), inner)
            masks[1] = inner
