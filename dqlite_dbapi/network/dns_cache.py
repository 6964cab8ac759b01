"""Resolves host names, and caches their addresses for the whole process.

Each connection looks its name up again, in a thread, so that a member may move. While the name
servers are slow or down, the last known addresses are used. The same holds if the name seems to be
unknown, because many systems report name servers that are down in that way. Such an address may be
another machine's by now, so clients and members check which cluster answers there.

There is no lock here: it could be held during a fork, or be older than gevent's patch. At worst,
two threads look the same name up.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import chain, zip_longest
from typing import Any, NamedTuple

from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.network.sync_tasks import begin
from dqlite_dbapi.options import split_address

#: Seconds for the name servers to answer, before the last known addresses are tried.
GRACE = 0.1
#: Seconds after which nobody waits for a look-up any more: its greenlet may never run again.
_MAX_LOOKUP_AGE = 60.0


class Target(NamedTuple):
    """What a socket needs to connect to one address of a host."""

    family: int
    sockaddr: Any


@lru_cache(maxsize=1024)
def literal(address: str) -> tuple[Target, ...]:
    """Return the target of a numeric or abstract `address`; none for a host name."""
    if address.startswith("@"):
        if not hasattr(socket, "AF_UNIX"):
            raise ConnectionLost("only Linux has abstract sockets", address=address)
        return (Target(socket.AF_UNIX, "\0" + address[1:]),)
    host, port = split_address(address)
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError, ValueError):
            socket.inet_pton(family, host)
            return (Target(family, (host, port)),)
    return ()


class Lookup:
    """One DNS query, shared by all connections that are opened while it runs."""

    def __init__(self) -> None:
        self.began = time.monotonic()
        self.process = os.getpid()
        self.is_done = False
        self.error: Exception | None = None
        self.waiters: list[Callable[[], None]] = []  #: called at the end, in the look-up's thread


class HostName:
    """A host name and port, with its cached addresses."""

    def __init__(self, address: str) -> None:
        self._host, self._port = split_address(address)
        self._known: tuple[Target, ...] = ()
        self._failed: frozenset[Target] = frozenset()
        self._winner: Target | None = None  # the address that worked last
        self._demoted: tuple[Target, ...] = ()  # the most recent one at the end
        self._lookup: Lookup | None = None
        self.is_slow = False  #: whether the last look-up took longer than `GRACE`
        self.is_stale = False  #: whether the last look-up failed

    def targets(self) -> list[Target]:
        """Return the last known addresses, in the order in which to try them.

        The families alternate, first the one that worked last; addresses that failed come at the
        end. Otherwise the name servers' order holds, since they may use it to spread the load.
        """
        preferred = self._winner and self._winner.family
        families: dict[int, list[Target]] = {}
        for target in sorted(self._known, key=lambda each: each.family != preferred):
            families.setdefault(target.family, []).append(target)

        interleaved = filter(None, chain.from_iterable(zip_longest(*families.values())))
        ranks = {target: rank for rank, target in enumerate(self._demoted, 1)}
        return sorted(interleaved, key=lambda each: (each in self._failed, ranks.get(each, 0)))

    def remember(self, winner: Target, losers: Iterable[Target]) -> None:
        """Record the address that accepted a connection, and those that were tried before it."""
        self._winner = winner
        self._failed = self._failed.union(losers).intersection(self._known) - {winner}

    def demote(self) -> None:
        """Try the other addresses first: the last one accepted a connection, but was of no use.

        One name may stand for all members, of which one hangs or has not joined yet.
        """
        if (winner := self._winner) is not None:
            others = (each for each in self._demoted if each != winner and each in self._known)
            self._demoted = (*others, winner)

    def look_up(self) -> Lookup:
        """Begin to look the name up, unless that is under way."""
        current = self._lookup
        if (
            current is None
            or current.is_done
            or current.process != os.getpid()
            or time.monotonic() > current.began + _MAX_LOOKUP_AGE
        ):
            current = self._lookup = Lookup()
            try:
                begin(self.query, "dqlite-names", current)
            except RuntimeError:  # no more threads can be started, as when Python exits
                self.query(current)
        return current

    def query(self, lookup: Lookup) -> None:
        """Ask the name servers, and wait for them."""
        try:
            records = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
            self._known = tuple(dict.fromkeys(Target(each[0], each[4]) for each in records))
        except Exception as error:  # also ValueError: a member has sent an impossible name
            lookup.error = error.with_traceback(None)

        self.is_stale = lookup.error is not None
        self.is_slow = time.monotonic() > lookup.began + GRACE
        lookup.is_done = True
        for wake in tuple(lookup.waiters):
            wake()


@lru_cache(maxsize=1024)
def name_of(address: str) -> HostName:
    """Return what this process knows about `host:port`."""
    return HostName(address)


def demote(address: str) -> None:
    """Call `HostName.demote`, if `address` has a host name, before connecting again."""
    if not literal(address):
        name_of(address).demote()


def is_stale(address: str) -> bool:
    """Whether `address` has a name that does not resolve now, so that cached addresses are used."""
    return not literal(address) and name_of(address).is_stale


def resolves_to(address: str, connected: socket.socket) -> bool:
    """Whether `address` still resolves to the peer of a socket; waits for at most `GRACE`."""
    if literal(address):
        return True
    name = name_of(address)
    is_done = threading.Event()
    lookup = name.look_up()
    if not name.is_slow:
        lookup.waiters.append(is_done.set)
        is_done.wait(0 if lookup.is_done else lookup.began + GRACE - time.monotonic())

    with suppress(OSError):
        return connected.getpeername()[:2] in [each.sockaddr[:2] for each in name.targets()]
    return False


def resolve(address: str) -> list[Target]:
    """Return the addresses of `host:port`, however long the name servers take.

    If they fail, these are the last known ones. Raises `ConnectionLost` if there are none.
    """
    if numeric := literal(address):
        return list(numeric)

    name = name_of(address)
    lookup = Lookup()
    name.query(lookup)
    if targets := name.targets():
        return targets
    raise unreachable(lookup.error, address)


def unreachable(error: Exception | None, address: str) -> ConnectionLost:
    """Return the error for a failed attempt to connect.

    If `error` is None, the name has no address.
    """
    reason = getattr(error, "strerror", None) or error or "the host name has no address"
    if is_stale(address) and name_of(address).targets():
        reason = f"{reason} (at its last known address: the host name does not resolve)"
    return ConnectionLost(f"cannot connect: {reason}", address=address)
