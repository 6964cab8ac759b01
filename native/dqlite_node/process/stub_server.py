"""Answers in place of libdqlite while a member waits for its cluster.

A member with an empty log must not vote, as it would under the id of one that lost its disk. So
libdqlite does not run yet, and the stub reports that the member has no cluster, and what it waits
for (`join.waiting_weight`). It also answers for a member that must not serve its data, with the
reason (`fencing`), and serves the files of one that is damaged (`stub_file_server`).
"""

from __future__ import annotations

import os
import socket
import struct
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from socketserver import BaseRequestHandler, TCPServer, ThreadingMixIn
from typing import Any

from dqlite_dbapi import Error, OperationalError
from dqlite_dbapi.errors import NOT_LEADER, SQLITE_ERROR
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_dbapi.network.sockets import shut
from dqlite_dbapi.options import split_address
from dqlite_dbapi.protocol.member_queries import FILES, PROFILE, READ_CHUNK
from dqlite_dbapi.protocol.profile import Profile
from dqlite_dbapi.wire.constants import ROWS_DONE, WORD, Request, Response
from dqlite_dbapi.wire.frames import Frame, FrameBuffer
from dqlite_dbapi.wire.primitives import decode_text, decode_u64, encode_blob, encode_text
from dqlite_dbapi.wire.requests import frame
from dqlite_node.addresses import PRIVATE, bind_error
from dqlite_node.binding.libdqlite import serves_account
from dqlite_node.errors import NodeError
from dqlite_node.gate.blocking_connection import BlockingConnection
from dqlite_node.gate.rights import UNRESTRICTED, Right, failure, redacted
from dqlite_node.process.stub_file_server import StubFiles

IDLE_TIMEOUT = 5.0  #: seconds that a client may be silent
CHUNK = 4096
MAX_CONNECTIONS = 128  #: each has a thread; another one takes the place of the one idle longest
# The codes of the types.
_TEXT = 3
_BLOB = 4
_NULL = 5
_WAITING = "this member is waiting for its cluster"
POLL = 0.01  #: seconds until `stop` is noticed, at most

_Connection = socket.socket | BlockingConnection


class _Connections:
    """The open connections, of which there are at most `MAX_CONNECTIONS`. Thread-safe."""

    def __init__(self) -> None:
        self._open: OrderedDict[_Connection, None] = OrderedDict()  # the longest idle one first
        self._lock = threading.Lock()

    @contextmanager
    def serving(self, peer: _Connection) -> Iterator[None]:
        """Count a connection during a block, which must not close it."""
        with self._lock:
            self._open[peer] = None
            if len(self._open) > MAX_CONNECTIONS:
                idle, _ = self._open.popitem(last=False)
                if isinstance(idle, BlockingConnection):
                    idle.abort()
                else:
                    shut(idle)
        try:
            yield
        finally:
            with self._lock:
                self._open.pop(peer, None)

    def note_request(self, peer: _Connection) -> None:
        """Make a connection the last one to be closed."""
        with self._lock, suppress(KeyError):  # it is being closed already
            self._open.move_to_end(peer)


class _Handler(BaseRequestHandler):
    """Handles one connection."""

    server: _Server

    def handle(self) -> None:
        """Answer a peer that has not come through a gate."""
        is_served = serves_account(self.request.fileno())
        _serve(self.server, self.request, UNRESTRICTED.all_rights if is_served else Right(0))


def _serve(server: _Server, peer: _Connection, rights: Right) -> None:
    """Answer requests until the peer disconnects, times out, or sends a Raft request."""
    requests = FrameBuffer(CHUNK)
    is_new = True
    with closing(peer), server.connections.serving(peer), suppress(OSError, Error):
        peer.settimeout(IDLE_TIMEOUT)
        while data := peer.recv(CHUNK):
            # A connection begins with one word, the version of the protocol.
            requests.feed(data[WORD:] if is_new else data)
            is_new = False
            while (request := requests.next_frame()) is not None:
                if request.kind not in list(Request):  # another member's, for Raft
                    return
                server.connections.note_request(peer)
                peer.sendall(server.answer(request, rights))


def _one_value(value: str | bytes | None) -> bytes:
    """Return a result with one column and one row."""
    if isinstance(value, str):
        code = _TEXT
        encoded = encode_text(value)
    elif value is None:
        code = _NULL
        encoded = bytes(WORD)
    else:
        code = _BLOB
        encoded = encode_blob(value)

    count, kind, end = (struct.pack("<Q", each) for each in (1, code, ROWS_DONE))
    return frame(Response.ROWS, count + encode_text("") + kind + encoded + end)


def _read_files(files: StubFiles, body: bytes) -> bytes | None:
    """Return the response to a READ that asks for files, or None for another one."""
    _, offset = decode_text(body, 2 * WORD)  # the database
    sql, offset = decode_text(body, offset)

    try:
        if sql == FILES:
            return _one_value(files.listing())
        if sql == READ_CHUNK:
            name, offset = decode_text(body, offset + WORD)  # after the types of the two values
            return _one_value(files.chunk(name, decode_u64(body, offset)[0]))
    except OperationalError as error:
        return failure(error.code or SQLITE_ERROR, error.message)
    except OSError as error:
        return failure(SQLITE_ERROR, f"the member cannot read its files: {error}")
    return None


class _Server(ThreadingMixIn, TCPServer):
    allow_reuse_address = True
    daemon_threads = True
    block_on_close = False
    request_queue_size = 128

    def __init__(
        self,
        address: tuple[str, int] | str,
        weight: int,
        failure_domain: int,
        profile: Callable[[], Profile],
        files: StubFiles | None,
    ) -> None:
        self.connections = _Connections()
        self._profile = profile
        self._files = files
        fixed = {
            Request.LEADER: (Response.SERVER, bytes(2 * WORD)),
            Request.CLUSTER: (Response.SERVERS, bytes(WORD)),
            Request.DESCRIBE: (Response.METADATA, struct.pack("<QQ", failure_domain, weight)),
        }
        self._answers = {int(request): frame(*answer) for request, answer in fixed.items()}

        if isinstance(address, str):
            self.address_family = socket.AF_UNIX
        elif ":" in address[0]:
            self.address_family = socket.AF_INET6
        super().__init__(address, _Handler, bind_and_activate=False)  # type: ignore[arg-type]
        try:
            self.server_bind()
        except BaseException:
            self.server_close()
            raise

    def verify_request(self, request: Any, _address: Any) -> bool:
        """Keep others away from an abstract socket, which has no permissions, as libdqlite does.

        That of a private member is for its account, and that behind a gate for this process.
        """
        if self.address_family != socket.AF_UNIX:
            return True
        peer = Peer.of(request)
        is_private = self.socket.getsockname()[1:].startswith(PRIVATE[1:].encode())
        return peer.runs_as(0, os.geteuid()) if is_private else peer.pid == os.getpid()

    def answer(self, request: Frame, rights: Right) -> bytes:
        """Return the response to a request; after a refusal clients go on to another member.

        That member also reports which right they lack.
        """
        if Right.READ not in rights:
            return failure(NOT_LEADER, _WAITING)
        if request.kind in self._answers:
            return self._answers[request.kind]

        profile = self._profile() if Right.ALL_DATABASES in rights else redacted(self._profile())
        if request.kind == Request.READ and PROFILE.encode() in bytes(request.body):
            return _one_value(profile.to_json())

        files = self._files if request.kind == Request.READ and Right.BACKUP in rights else None
        if files and (response := _read_files(files, bytes(request.body))):
            return response
        return failure(NOT_LEADER, profile.halt.get("reason", _WAITING))


class StubServer:
    """The stub server, with the bind, start and stop methods of `binding.libdqlite.Handle`."""

    def __init__(
        self,
        weight: int,
        failure_domain: int,
        profile: Callable[[], Profile] = Profile,
        files: StubFiles | None = None,
        *,
        is_damaged: bool = False,
    ) -> None:
        """DESCRIBE returns `weight` and `failure_domain`. `profile` returns the member's."""
        self._arguments = (weight, failure_domain, profile, files)
        self.is_damaged = is_damaged  #: the member waits for good pages, or for a new copy
        self._server: _Server | None = None
        self.bind_address = ""

    def bind(self, address: str) -> None:
        """Reserve a numeric address, or an abstract one (`@`: with a free name).

        Raises NodeError if the address cannot be bound.
        """
        target: tuple[str, int] | str
        if address == "@":
            target = ""  # the kernel chooses a name
        elif address.startswith("@"):
            target = f"\0{address[1:]}"
        else:
            target = split_address(address)

        try:
            self._server = _Server(target, *self._arguments)
        except OSError as error:
            raise bind_error(address, error) from error

        name = self._server.socket.getsockname()
        self.bind_address = f"@{name[1:].decode()}" if address == "@" else address

    def start(self) -> None:
        """Listen, and answer in threads. Raises NodeError if another process listens there."""
        assert self._server is not None  # noqa: S101 - `bind` came first
        try:
            self._server.server_activate()
        except OSError as error:
            raise NodeError(f"cannot listen at the port: {error.strerror}") from error
        threading.Thread(target=self._server.serve_forever, args=[POLL], daemon=True).start()

    def serve(self, peer: BlockingConnection, rights: Right) -> None:
        """Answer a peer that the gate has let in, in a thread."""
        threading.Thread(target=_serve, args=[self._server, peer, rights], daemon=True).start()

    def stop(self) -> None:
        """Accept no more connections."""
        if self._server is not None:
            self._server.shutdown()

    def close(self) -> None:
        """Free the address; after `stop`."""
        if self._server is not None:
            self._server.server_close()
