"""Addresses of members, and the function with which libdqlite connects to them.

libdqlite's own function never sets TCP_NODELAY, which delays writes by 40 ms; it blocks for minutes
when a machine does not answer, and it knows numeric IPv4 addresses only.
"""

from __future__ import annotations

import errno
import socket
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from dqlite_dbapi import Error, InterfaceError
from dqlite_dbapi.network import dialing, dns_cache, keepalive
from dqlite_dbapi.options import PEER_TIMEOUT, parse_address, split_address
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.errors import ClusterError, NodeError

MAX_THREADS = 16
#: Seconds until a peer that was refused is checked again; each check costs both sides a login.
REFUSAL_PAUSE = 0.5
#: How the address of a private member begins; the user id of its owner follows.
PRIVATE = "@dqlite-"
ANY_HOSTS = frozenset({"0.0.0.0", "::", "*"})  # noqa: S104 - names to refuse
_BIND_HINTS: dict[int | None, str] = {
    errno.EADDRINUSE: "port {port} is in use by another process; stop that, or choose another port",
    errno.EADDRNOTAVAIL: "this machine has no such address. If it is forwarded here, as by NAT or"
    " to a container, use 0.0.0.0:{port} as bind_address (--bind)",
    errno.EACCES: "ports below 1024 need privileges; choose a higher one",
}

#: Gets a member's address and id, and returns the numeric address at which that member has
#: answered. Raises if another peer is there, or if no connection to it is allowed now.
type PeerCheck = Callable[[str, int], str]

_log = get_logger("dqlite_node")


def check_address(address: str) -> str:
    """Return the address if it is `host:port` or `[ipv6]:port`, else raise NodeError."""
    try:
        # The driver would add its default port, which is not necessarily this member's.
        is_complete = parse_address(address) == address and not address.startswith("@")
    except InterfaceError:
        is_complete = False
    if not is_complete:
        raise NodeError(f"{address!r} is not an address", hint="write host:port or [ipv6]:port")
    return address


def bind_error(numeric: str, error: OSError) -> NodeError:
    """Return the error for an address that cannot be bound, with a hint."""
    hint = _BIND_HINTS.get(error.errno, "check the member's address and bind_address (--bind)")
    port = numeric.rpartition(":")[2]
    return NodeError(f"{numeric} cannot be bound: {error.strerror}", hint=hint.format(port=port))


def bound_socket(numeric: str) -> socket.socket:
    """Return a socket that is bound to a numeric address, and does not listen yet.

    Raises NodeError if the address cannot be bound.
    """
    target: str | tuple[str, int]
    if numeric.startswith("@"):
        family = socket.AF_UNIX
        target = f"\0{numeric[1:]}"
    else:
        family = socket.AF_INET6 if numeric.startswith("[") else socket.AF_INET
        target = split_address(numeric)

    with ExitStack() as on_error:
        try:
            bound = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM))
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.bind(target)
        except OSError as error:
            raise bind_error(numeric, error) from error
        on_error.pop_all()
    return bound


def bind_problem(numeric: str) -> NodeError | None:
    """Return why a numeric address cannot be bound, by trying it, or None if it can."""
    try:
        bound_socket(numeric).close()
    except NodeError as error:
        return error
    return None


def check_advertised(address: str) -> str:
    """Return the address if peers can connect to it.

    Raises NodeError for one like `0.0.0.0:9001`.
    """
    host, _ = split_address(check_address(address))
    if host in ANY_HOSTS:
        raise NodeError(
            f"other members could not connect to {address}",
            hint=f"use this machine's IP address, and {host} as bind_address (--bind)",
        )
    return address


def same(one: str, other: str) -> bool:
    """Whether two addresses are equal; host names are case-insensitive."""
    return one.lower() == other.lower()


def is_served(address: str, timeout: float) -> bool:
    """Whether a process accepts connections at `address`; a frozen one does as well."""
    try:
        dns_cache.resolve(address)  # a slow name server must not make a member seem to be down
        dialing.connect(address, timeout).close()
    except Error:
        return False
    return True


def served(addresses: Sequence[str], timeout: float) -> list[str]:
    """Return those of `addresses` that accept connections; all are tried at the same time."""
    if not addresses:
        return []
    with ThreadPoolExecutor(min(len(addresses), MAX_THREADS)) as pool:
        answers = list(pool.map(lambda each: is_served(each, timeout), addresses))
    return [address for address, accepts in zip(addresses, answers, strict=True) if accepts]


def numeric_address(address: str) -> str:
    """Resolve the host, IPv4 first, because libdqlite binds numeric addresses only.

    Abstract Unix sockets (`@name`) stay as they are. Raises NodeError if the name does not resolve.
    """
    if address.startswith("@"):
        return address

    host, port = split_address(check_address(address))
    try:
        targets = dns_cache.resolve(address)
    except Error as error:
        reason = error.message.removeprefix("cannot connect: ")
        raise NodeError(f"cannot resolve {host!r}: {reason}", address=address) from error

    family, (number, *_) = min(targets, key=lambda target: target.family != socket.AF_INET)
    return f"[{number}]:{port}" if family == socket.AF_INET6 else f"{number}:{port}"


class Dialer:
    """Connects to peers for one member; libdqlite calls it on its worker threads."""

    def __init__(
        self, timeout: float, check: PeerCheck, peer_timeout: float = PEER_TIMEOUT
    ) -> None:
        """`timeout`: seconds to connect. `peer_timeout`: the member's option."""
        self._timeout = timeout
        # Seconds for which the machine of another member may be silent.
        self._peer_timeout = peer_timeout * keepalive.BETWEEN_MEMBERS
        self._check = check
        self._lock = threading.Lock()
        self._failures: dict[str, BaseException] = {}
        self._refusals: dict[str, tuple[int, float]] = {}  # the wanted id, and when (monotonic)

    @property
    def failures(self) -> dict[str, BaseException]:
        """The last error for each peer that cannot be reached now, by address."""
        with self._lock:
            return dict(self._failures)

    def __call__(self, address: str, member_id: int) -> int | None:
        """Return a descriptor, which the caller owns, of a connection to this member; else None."""
        refused_id, refused_at = self._refusals.get(address, (None, 0.0))
        if refused_id == member_id and time.monotonic() < refused_at + REFUSAL_PAUSE:
            return None

        try:
            descriptor = self._connect(address, member_id)
        except BaseException as error:
            if isinstance(error, ClusterError):
                self._refusals[address] = member_id, time.monotonic()
            self._note_failure(address, error)
            return None

        with self._lock:
            old_failure = self._failures.pop(address, None)
        if old_failure is not None:
            _log.info("peer %s is reachable again", address)
        return descriptor

    def _connect(self, address: str, member_id: int) -> int:
        return self._open(address, member_id).detach()

    def _open(self, address: str, member_id: int) -> socket.socket:
        # A second look-up of the name could reach a name server with another answer.
        connection = dialing.connect(self._check(address, member_id), self._timeout)
        try:
            keepalive.tune(connection, self._peer_timeout)
        except BaseException:
            connection.close()
            raise
        return connection

    def _note_failure(self, address: str, error: BaseException) -> None:
        with self._lock:
            earlier = self._failures.get(address)
            self._failures[address] = error
        # A member is usually logged as down before a wrong peer gets its IP address.
        is_newly_refused = isinstance(error, ClusterError) and not isinstance(earlier, ClusterError)
        if earlier is None or is_newly_refused:
            reason = error.message if isinstance(error, Error) else error
            _log.warning("peer %s cannot be reached, trying again: %s", address, reason)
