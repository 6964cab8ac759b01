"""The gate in front of a member: speaks TLS, and checks what each certificate may do.

libdqlite speaks no TLS. It listens on an abstract socket that accepts its own process only, so the
gate is in that process. The gate forwards what clients and peers send, if it may pass. For
connections to peers, libdqlite gets one end of a socket pair, and the gate carries the bytes
between the other end and the peer.

It has two threads. One accepts connections and does the TLS handshakes, which take milliseconds of
computing each, even for hosts without a certificate. The other one carries the bytes meanwhile.
"""

from __future__ import annotations

import errno
import logging
import resource
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from dqlite_dbapi import InterfaceError
from dqlite_dbapi.network.liveness import tune
from dqlite_dbapi.options import PEER_TIMEOUT
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.addresses import Dialer, bound_socket
from dqlite_node.errors import NodeError
from dqlite_node.gate.loop import IN, OUT, EventLoop
from dqlite_node.gate.relay import Hangup, Relay
from dqlite_node.gate.request_filter import Forbidden, Malformed, RequestFilter, failure
from dqlite_node.gate.rights import Identity, connect_as
from dqlite_node.gate.tls import DAY, MEMBER, WARN_DAYS, Certificate, Chain, Credentials, Keyring

HANDSHAKE_TIMEOUT = 5.0
HANDSHAKES = 32  #: unfinished ones that one address may have
BACKLOG = 128
UNREAD = 65536  #: bytes to read before a close, which would reset the connection otherwise
ACCEPT_BATCH = 16  #: connections to accept before other descriptors get their turn
QUIET = 60.0  #: seconds in which the same line is logged once
MAX_LINES = 1000  #: lines that are remembered for that
DESCRIPTORS = 3  #: descriptors of this process for one connection
#: Handshakes may take this part of the descriptors, and none of the last ones. The connections
#: behind the gate are limited by native/member/server/peers.c.
HANDSHAKE_PART, LAST_DESCRIPTORS = 32, 8
NOT_AUTHORISED = 23  #: SQLITE_AUTH; clients do not retry after it

#: Returns why a peer that was let in is not trusted any more, or "".
Distrust = Callable[[], str]

_log = get_logger("dqlite_node")


class PeerLog:
    """Logs lines about peers; the same line only once in QUIET seconds."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._logged: dict[tuple[str, str], float] = {}

    def log(self, peer: str, what: str, level: int = logging.WARNING, quiet: float = QUIET) -> None:
        """Log `what` about `peer`, unless that was done in the last `quiet` seconds."""
        now = time.monotonic()
        if now - self._logged.get((peer, what), -quiet) < quiet:
            return
        if len(self._logged) > MAX_LINES:
            self._logged.clear()
        self._logged[peer, what] = now
        _log.log(level, "member %s, peer %s: %s", self._address, peer, what)


class Handshake:
    """The TLS handshake with a new connection; calls `done` at the end, or `failed`."""

    def __init__(
        self,
        loop: EventLoop,
        peer: ssl.SSLSocket,
        deadline: float,
        done: Callable[[Handshake, ssl.SSLSocket], None],
        failed: Callable[[Handshake, BaseException], None],
    ) -> None:
        """`peer` is not blocking; `deadline` is a monotonic time."""
        self._loop, self._peer, self._deadline = loop, peer, deadline
        self._done, self._failed = done, failed
        loop.watch(peer.fileno(), IN, self._go_on)

    def tick(self, now: float) -> None:
        """Give up if the deadline is over."""
        if now > self._deadline:
            self.fail(TimeoutError("no TLS handshake in time"))

    def fail(self, error: BaseException) -> None:
        """Close the connection so that the peer can still read the TLS alert with the reason."""
        self._loop.forget(self._peer.fileno())
        # A close with unread bytes resets the connection, and the alert would be lost.
        with socket.socket(fileno=self._peer.detach()) as raw, suppress(OSError):
            raw.recv(UNREAD)
        self._failed(self, error)

    def _go_on(self, _mask: int) -> None:
        try:
            self._peer.do_handshake()
        except ssl.SSLWantReadError:
            self._loop.change(self._peer.fileno(), IN)
        except ssl.SSLWantWriteError:
            self._loop.change(self._peer.fileno(), OUT)
        except (OSError, ValueError) as error:
            self.fail(error)
        else:
            self._loop.forget(self._peer.fileno())
            self._done(self, self._peer)


class TLSDialer(Dialer):
    """Connects to peers over TLS; libdqlite gets the plain end of a socket pair."""

    def __init__(
        self,
        keyring: Keyring,
        timeout: float,
        check: Callable[[str], None],
        adopt: Callable[[ssl.SSLSocket, socket.socket, str, Distrust], bool],
        peer_timeout: float,
    ) -> None:
        """`adopt` takes over the peer and the other end of the pair; False if it cannot."""
        super().__init__(timeout, check, peer_timeout)
        self._keyring = keyring
        self._adopt = adopt

    def _connect(self, address: str) -> int:
        raw = self._open(address)
        try:
            raw.settimeout(self._timeout)
            peer, distrust = self._shake_hands(raw, address)
        except BaseException:
            raw.close()
            raise
        ours, theirs = socket.socketpair()
        if not self._adopt(peer, ours, address, distrust):
            for each in (peer, ours, theirs):
                each.close()
            raise ConnectionAbortedError("the member is being stopped")
        return theirs.detach()

    def _shake_hands(self, raw: socket.socket, address: str) -> tuple[ssl.SSLSocket, Distrust]:
        files, credentials = self._keyring.files, self._keyring.current
        peer = credentials.client.wrap_socket(raw, server_hostname=files.name_for(address))
        certificate = Certificate.from_peer(peer.getpeercert(), files.default_role)
        if MEMBER not in certificate.roles:
            peer.close()
            raise ConnectionRefusedError("its certificate does not have the role of a member")
        return peer, partial(self._keyring.distrust, Chain.of(peer, credentials.authorities))


class Gate:
    """Stands between the network and one libdqlite.

    Call `bind`, `listen`, `stop_listening` and `close` in this order, from any thread, but never
    from two threads at a time.
    """

    def __init__(
        self,
        keyring: Keyring,
        address: str,
        connect_timeout: float,
        check_peer: Callable[[str], None],
        handshake_timeout: float = HANDSHAKE_TIMEOUT,
        peer_timeout: float = PEER_TIMEOUT,
    ) -> None:
        """`address` is the member's own; timeouts in seconds; `check_peer` as for `Dialer`."""
        self._keyring = keyring
        self._timeout = handshake_timeout
        self._peer_timeout = peer_timeout
        self._peer_log = PeerLog(address)
        self._entrance = EventLoop(f"dqlite_node handshakes {address}")
        self._loop = EventLoop(f"dqlite_node gate {address}")
        self._server: socket.socket | None = None
        self._inner_address = ""
        self._is_paused = False  # whether it accepts nothing until the next tick
        self._handshakes: dict[Handshake, str] = {}
        self._relays: dict[Relay, tuple[str, Distrust]] = {}
        self._descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        #: The function with which libdqlite connects to peers.
        self.dial = TLSDialer(keyring, connect_timeout, check_peer, self._adopt, peer_timeout)
        self._entrance.each_tick(self._tick_entrance)
        self._loop.each_tick(self._tick_relays)
        self._entrance.start()
        self._loop.start()

    def bind(self, numeric: str) -> str:
        """Reserve the port without listening yet; returns the address. NodeError if it fails."""
        self._server = bound_socket(numeric)
        self._server.setblocking(False)
        return numeric

    def listen(self, inner_address: str) -> None:
        """Accept connections and forward them to the abstract socket `@name` of libdqlite.

        NodeError if another process listens at the port.
        """
        assert self._server is not None  # noqa: S101 - `bind` came first
        self._inner_address = f"\0{inner_address[1:]}"
        try:
            self._server.listen(BACKLOG)
        except OSError as error:
            raise NodeError(f"cannot listen at the port: {error.strerror}") from error
        server = self._server
        self._entrance.call(lambda: self._entrance.watch(server.fileno(), IN, self._accept))

    def refresh(self) -> None:
        """Read the certificate's files again soon; the gate checks them every second anyway."""
        self._entrance.call(lambda: self._keyring.refresh(always=True))

    def stop_listening(self) -> None:
        """Accept no new connections; the open ones stay."""
        server, self._server = self._server, None
        if server is not None and not self._entrance.call(partial(self._drop_server, server)):
            server.close()

    def close(self) -> None:
        """Close all connections and end the threads; may be called again."""
        self.stop_listening()
        self._entrance.close(self._drop_handshakes)
        self._loop.close(self._drop_relays)

    def _drop_server(self, server: socket.socket) -> None:
        self._entrance.forget(server.fileno())
        server.close()

    def _drop_handshakes(self) -> None:
        for handshake in tuple(self._handshakes):
            handshake.fail(ConnectionAbortedError("the member is being stopped"))

    def _drop_relays(self) -> None:
        for relay in tuple(self._relays):
            relay.close()

    def _tick_entrance(self, now: float) -> None:
        for handshake in tuple(self._handshakes):
            handshake.tick(now)
        if self._is_paused and (server := self._server) is not None:
            self._entrance.change(server.fileno(), IN)
        self._is_paused = False
        self._keyring.refresh()
        self._keyring.warn_of_expiry()

    def _tick_relays(self, now: float) -> None:
        for relay, (peer, distrust) in tuple(self._relays.items()):
            if reason := distrust():
                self._peer_log.log(peer, f"disconnected: {reason}")
                relay.close()
            else:
                relay.tick(now)

    # -- incoming connections

    def _accept(self, _mask: int) -> None:
        for _ in range(ACCEPT_BATCH):
            server = self._server
            if server is None:
                return
            try:
                accepted, (host, *_) = server.accept()
            except BlockingIOError:
                return
            except OSError as error:
                # Without free descriptors the next `accept` fails as well: try again later.
                if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
                    self._peer_log.log("any", f"cannot accept connections: {error.strerror}")
                    self._entrance.change(server.fileno(), 0)
                    self._is_paused = True
                    return
                continue
            self._begin_handshake(accepted, host)

    def _begin_handshake(self, accepted: socket.socket, host: str) -> None:
        if not self._has_room(accepted, host):
            self._peer_log.log(host, "too many connections at the same time")
            accepted.close()
            return
        accepted.setblocking(False)
        credentials = self._keyring.current
        try:
            tune(accepted, self._peer_timeout)
            peer = credentials.server.wrap_socket(
                accepted, server_side=True, do_handshake_on_connect=False
            )
        except (OSError, ValueError) as error:
            accepted.close()
            self._peer_log.log(host, f"disconnected at once: {error}", logging.DEBUG)
            return
        deadline = time.monotonic() + self._timeout
        done = partial(self._accept_peer, credentials)
        handshake = Handshake(self._entrance, peer, deadline, done, self._refuse_peer)
        self._handshakes[handshake] = host

    def _has_room(self, accepted: socket.socket, host: str) -> bool:
        """Whether a new connection may come in, if need be for the oldest that has not finished.

        A good client finishes within a round trip or two, however many others stop in the middle.
        """
        most = max(self._descriptors // HANDSHAKE_PART, HANDSHAKES)
        is_last = accepted.fileno() >= self._descriptors - LAST_DESCRIPTORS
        is_full = is_last or len(self._handshakes) >= most
        rivals = [each for each, other in self._handshakes.items() if is_full or other == host]
        if not is_full and len(rivals) < HANDSHAKES:
            return True
        if rivals:
            rivals[0].fail(ConnectionAbortedError("it did not go on, and others are waiting"))
        return bool(rivals)

    def _refuse_peer(self, handshake: Handshake, error: BaseException) -> None:
        host = self._handshakes.pop(handshake)
        # A peer that went away by itself, such as a port scan, is not worth a warning.
        gone = isinstance(error, (ssl.SSLEOFError, ConnectionError, ssl.SSLZeroReturnError))
        reason = getattr(error, "verify_message", None) or getattr(error, "reason", None) or error
        level = logging.DEBUG if gone else logging.WARNING
        self._peer_log.log(host, f"TLS handshake failed: {reason}", level)

    def _accept_peer(
        self, credentials: Credentials, handshake: Handshake, peer: ssl.SSLSocket
    ) -> None:
        host = self._handshakes.pop(handshake)
        chain = Chain.of(peer, credentials.authorities)
        if (days := (chain.end(credentials.authorities) - time.time()) / DAY) < WARN_DAYS:
            warning = f"its certificate, or its authority, expires in {int(days)} days"
            self._peer_log.log(host, warning, quiet=DAY)
        distrust = partial(self._keyring.distrust, chain)
        if not self._loop.call(partial(self._connect, peer, host, distrust)):
            peer.close()

    def _connect(self, peer: ssl.SSLSocket, host: str, distrust: Distrust) -> None:
        """Connect a peer with a valid certificate to libdqlite."""
        files = self._keyring.files
        certificate = Certificate.from_peer(peer.getpeercert(), files.default_role)
        is_client = MEMBER not in certificate.roles
        most = files.connections if is_client else 0
        try:
            inner = self._connect_inner(peer, certificate.identity, most)
        except OSError as error:
            has_left = error.errno == errno.ENOTCONN  # as clients do that ask several members
            level = logging.WARNING if self._server and not has_left else logging.DEBUG
            self._peer_log.log(host, f"cannot be connected to libdqlite: {error}", level)
            peer.close()
            return
        requests = RequestFilter(partial(self._refusal, certificate))
        check = partial(self._check, requests, certificate, host)
        relay = Relay(self._loop, peer, inner, check, self._forget, self._peer_timeout)
        self._relays[relay] = host, distrust

    def _connect_inner(self, peer: ssl.SSLSocket, identity: Identity, most: int) -> socket.socket:
        """Connect to libdqlite; `most`: connections that the peer's host may have, 0 for any."""
        host, port, *_ = peer.getpeername()
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return connect_as(identity, self._inner_address, address, most)

    def _refusal(self, certificate: Certificate, node_id: int, address: str) -> str | None:
        """Return why a peer may not connect as this member, or None if it may."""
        if MEMBER not in certificate.roles:
            return "it needs the role member"
        try:
            name = self._keyring.files.name_for(address)
        except InterfaceError as error:
            return error.message
        if not certificate.holds(name):
            return f"the certificate is not valid for {name}"
        if certificate.ids and node_id not in certificate.ids:
            return f"the certificate is not valid for member {node_id}"
        return None

    def _check(
        self, requests: RequestFilter, certificate: Certificate, host: str, chunk: bytes
    ) -> bytes:
        """Return what may pass of a client's bytes; Hangup closes the connection."""
        try:
            return requests.feed(chunk)
        except Malformed as error:
            self._peer_log.log(host, f"disconnected: {error}")
            raise Hangup(str(error)) from None
        except Forbidden as error:
            roles = ", ".join(sorted(certificate.roles)) or "none"
            reason = f"{error} is not allowed for this certificate (roles: {roles})"
            self._peer_log.log(host, f"disconnected: {reason}")
            raise Hangup(reason, failure(NOT_AUTHORISED, reason)) from None

    def _forget(self, relay: Relay, error: BaseException | None) -> None:
        peer, _ = self._relays.pop(relay)
        if isinstance(error, ssl.SSLError):
            self._peer_log.log(peer, f"connection lost: {error}")

    # -- outgoing connections

    def _adopt(
        self, peer: ssl.SSLSocket, inner: socket.socket, address: str, distrust: Distrust
    ) -> bool:
        return self._loop.call(partial(self._relay_peer, peer, inner, address, distrust))

    def _relay_peer(
        self, peer: ssl.SSLSocket, inner: socket.socket, address: str, distrust: Distrust
    ) -> None:
        check = partial(self._note_refusal, address)
        relay = Relay(self._loop, peer, inner, check, self._forget, self.dial.silence)
        self._relays[relay] = address, distrust

    def _note_refusal(self, address: str, chunk: bytes) -> bytes:
        """Log why the peer's gate disconnects us; a Raft connection brings no other answer."""
        reason = chunk[16:].partition(b"\0")[0].decode(errors="replace")
        self._peer_log.log(address, f"refuses this member: {reason}")
        return b""
