"""Helpers for sockets that both runners use: addresses, options, and closing after a fork.

What only some systems have is used here and nowhere else in Python.
"""

from __future__ import annotations

import _socket
import contextlib
import errno
import os
import select
import socket
import threading
import time
import weakref
from collections.abc import Callable
from functools import lru_cache
from math import ceil
from struct import pack
from types import BuiltinFunctionType
from typing import Any, Protocol

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.options import Options, split_address
from dqlite_dbapi.protocol.effects import SILENCE

_MAX_IDLE = 32767  # Linux refuses more seconds in TCP_KEEPIDLE
_MAX_INT = 2**31 - 1
_QUICKACK = getattr(socket, "TCP_QUICKACK", None)


@lru_cache(maxsize=1024)
def literal(address: str) -> tuple[tuple[int, Any], ...]:
    """Return family and socket address of a numeric or abstract `address`.

    The result is empty for a host name, which only a name server can resolve.
    """
    if address.startswith("@"):
        if not hasattr(socket, "AF_UNIX"):
            raise ConnectionLost("only Linux has abstract sockets", address=address)
        return ((socket.AF_UNIX, "\0" + address[1:]),)
    host, port = split_address(address)
    with contextlib.suppress(OSError, ValueError):
        socket.inet_pton(socket.AF_INET, host)
        return ((socket.AF_INET, (host, port)),)
    return ()


def resolve(address: str) -> tuple[tuple[int, Any], ...]:
    """Return family and socket address of each host that `address` names.

    May wait for a name server. `ConnectionLost` if the name has no address.
    """
    known = literal(address)
    if known:
        return known
    host, port = split_address(address)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, ValueError) as error:  # ValueError: a member has sent an impossible name
        raise unreachable(error, address) from None
    return tuple((family, target) for family, _, _, _, target in found)


def unreachable(error: Exception | None, address: str) -> ConnectionLost:
    """Return the error for a failed attempt to connect; `error` None: the name has no address."""
    reason = getattr(error, "strerror", None) or error or "the host name has no address"
    return ConnectionLost(f"cannot connect: {reason}", address=address)


def is_tcp(family: int) -> bool:
    """Whether a socket of this family is one of TCP, and not of the machine itself."""
    return family in (socket.AF_INET, socket.AF_INET6)


def tune(connected: socket.socket, options: Options) -> None:
    """Set the options of a TCP socket: no delay, keep-alive and timeout for unacknowledged data.

    For 0 seconds the system's default stays.
    """
    for level, name, value in _tcp_options(options.keepalive, options.tcp_user_timeout):
        connected.setsockopt(level, name, value)


@lru_cache(maxsize=64)
def _tcp_options(keepalive: float, user_timeout: float) -> tuple[tuple[int, int, int], ...]:
    """Return level, name and value of each option to set, if the system knows it."""
    idle = min(ceil(keepalive), _MAX_IDLE)
    wanted = {"TCP_NODELAY": 1, "TCP_USER_TIMEOUT": min(ceil(user_timeout * 1000), _MAX_INT)}
    found = []
    if idle:
        found.append((socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1))
        wanted |= {"TCP_KEEPIDLE": idle, "TCP_KEEPINTVL": max(idle // 3, 1), "TCP_KEEPCNT": 3}
    for name, value in wanted.items():
        if value and hasattr(socket, name):
            found.append((socket.IPPROTO_TCP, getattr(socket, name), value))
    return tuple(found)


_GLANCE = 0.2


def limit(connected: socket.socket, seconds: float) -> None:
    """Set the timeout of a blocking socket that C functions use; they raise BlockingIOError.

    `socket.settimeout` would instead make each call poll first, which is slower. Each wait for data
    is shorter, so that a signal which comes just before it is heard soon.
    """
    glance = _interval(min(seconds, _GLANCE))
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, glance)
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _interval(seconds))


@lru_cache(maxsize=64)
def _interval(seconds: float) -> bytes:
    """Return a `struct timeval` of at least 1 µs: 0 would mean no limit."""
    return pack("@ll", *divmod(max(round(seconds * 1_000_000), 1), 1_000_000))


def exchange(
    current: socket.socket,
    message: bytes,
    room: memoryview | int,
    limit: float,
    look: Callable[[], None],
) -> bytes | int:
    """Do what the function in C does, which is only for plain sockets.

    Receives into `room`, or so many bytes. Raises `BlockingIOError` after `limit` seconds; a
    `TimeoutError` comes from a signal handler of the program.
    """
    give_up, unsent = time.monotonic() + limit, memoryview(message)
    while unsent:
        left = give_up - time.monotonic()
        unsent = unsent[_wait(current, current.send, unsent, left, look) :]
    receive: Callable[[Any], Any] = current.recv if isinstance(room, int) else current.recv_into
    return _wait(current, receive, room, limit, look)  # type: ignore[no-any-return]


def _wait(
    current: socket.socket,
    call: Callable[[Any], Any],
    argument: object,
    limit: float,
    look: Callable[[], None],
) -> Any:
    """Make a call that waits for the peer, and `look` meanwhile as the function in C does."""
    begun, look_at = time.monotonic(), SILENCE
    patience = max(min(look_at, limit), 1e-6)
    while True:
        due = begun + min(look_at, limit)
        try:
            if not isinstance(select.select, BuiltinFunctionType):
                return _cooperatively(current, call, argument, due)
            if current.gettimeout() != patience:  # to set it costs a system call
                current.settimeout(patience)
            return call(argument)
        except TimeoutError as error:
            if error.errno is not None or is_early(error, due):
                raise
            if look_at >= limit:
                raise BlockingIOError(errno.EAGAIN, "timed out") from None
        look_at *= 2
        look()
        patience = max(begun + min(look_at, limit) - time.monotonic(), 1e-6)


def _cooperatively(
    current: socket.socket, call: Callable[[Any], Any], argument: object, due: float
) -> Any:
    """Make a call, and wait for the peer in the `select` of gevent or eventlet until `due`.

    The socket cannot be left to wait itself. If it, or its TLS context, is older than the patch, it
    blocks all greenlets; and a socket of gevent can wait only in the thread that has made it.
    """
    if current.gettimeout() != 0:
        current.setblocking(False)
    while True:
        try:
            return call(argument)
        except BlockingIOError:
            is_sending = call == current.send
        except OSError as error:
            import ssl

            if not isinstance(error, ssl.SSLWantReadError | ssl.SSLWantWriteError):
                raise
            is_sending = isinstance(error, ssl.SSLWantWriteError)
        left = due - time.monotonic()
        if left <= 0:
            raise TimeoutError
        _is_ready(current.fileno(), is_sending, left)


def is_early(error: OSError, due: float) -> bool:
    """Whether a signal handler has raised `error`: that of a socket comes not before `due`."""
    return isinstance(error, TimeoutError) and error.errno is None and time.monotonic() < due


def acknowledge(connected: socket.socket) -> None:
    """Make the system acknowledge received data at once; call it before more of a response is read.

    Members do not set TCP_NODELAY. They send a second small message only after the first was
    acknowledged, which the system else delays by some 40 ms.
    """
    if _QUICKACK is not None:
        connected.setsockopt(socket.IPPROTO_TCP, _QUICKACK, 1)


def shut(current: socket.socket | None) -> None:
    """Shut both directions down, which wakes a thread that waits for the socket.

    This is never `ssl.SSLSocket.shutdown`: after that one, a `sendall` in another thread would send
    its data unencrypted.
    """
    if current is None:
        return
    # gevent and eventlet replace `socket.socket`; eventlet's has the method by instance only.
    kind = _socket.socket if isinstance(current, _socket.socket) else socket.socket
    with contextlib.suppress(OSError):
        if hasattr(kind, "shutdown"):
            kind.shutdown(current, socket.SHUT_RDWR)
        else:
            current.shutdown(socket.SHUT_RDWR)


def is_readable(descriptor: int) -> bool:
    """Whether there is something to receive, or the peer has closed."""
    return _is_ready(descriptor, False, 0)


def _is_ready(descriptor: int, is_sending: bool, seconds: float) -> bool:
    """Wait for at most `seconds` until a socket can send, or receive; whether it can."""
    if not hasattr(select, "poll"):
        wanted = ([], [descriptor]) if is_sending else ([descriptor], [])
        return any(select.select(*wanted, [], seconds))
    poll = select.poll()
    poll.register(descriptor, select.POLLOUT if is_sending else select.POLLIN)
    return bool(poll.poll(ceil(seconds * 1000)))


def take_byte(current: socket.socket) -> bytes | None:
    """Receive a byte without waiting: none if the peer has closed, None if it has sent nothing.

    With TLS it is not enough to look whether the socket is readable, because session tickets may
    have arrived.
    """
    limit = current.gettimeout()
    current.setblocking(False)  # eventlet's TLS socket would still wait after `settimeout(0)`
    try:
        return current.recv(1)
    except BlockingIOError:
        return None
    except OSError as error:
        import ssl

        if isinstance(error, ssl.SSLWantReadError):
            return None
        raise
    finally:
        current.settimeout(limit)


class AutoResetEvent:
    """An event that ends one `wait`, now or later, however often it was set.

    A `SimpleQueue` would not do: before CPython 3.13 its `get(timeout=...)` waits for ever if the
    time is over when the waiting begins, which happens on a busy machine.
    """

    def __init__(self) -> None:
        self._held = threading.Lock()
        self._held.acquire()

    def set(self) -> None:
        """End the current `wait`, or else the next one."""
        with contextlib.suppress(RuntimeError):  # it is set already
            self._held.release()

    def wait(self, seconds: float) -> bool:
        """Wait for at most `seconds`; True if the event was set."""
        return self._held.acquire(timeout=min(max(seconds, 0), threading.TIMEOUT_MAX))


class Forkable(Protocol):
    """Something with a socket that a forked child must not use."""

    def abandon(self) -> None:
        """Close the descriptor in the child. The parent's connection stays open."""


_at_fork: weakref.WeakSet[Forkable] = weakref.WeakSet()


def leave_to_parent(holder: Forkable) -> None:
    """Call `holder.abandon()` in each child that this process forks."""
    _at_fork.add(holder)


def _abandon_all() -> None:
    for holder in list(_at_fork):
        holder.abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_all)
