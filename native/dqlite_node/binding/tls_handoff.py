"""Hands connections over to native/member/common/tunnels.c, after handshake and login.

There, the event loop calls the methods of the `Tunnel`, which works with every Python. After
`try_direct_calls` has succeeded it calls OpenSSL itself, and so needs no interpreter lock.
"""

from __future__ import annotations

import errno
import os
import secrets
import socket
import ssl
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from dqlite_dbapi.network.tunnel import RECORD, Tunnel
from dqlite_dbapi.wire.constants import WORD
from dqlite_node.binding.libdqlite import _binding

#: The releases of CPython with which the tests of the direct calls have run.
TESTED = ((3, 14), (3, 15))
SWITCH = "DQLITE_TLS_BY_PYTHON"  #: the environment variable that forbids them
DIRECT = "direct calls to OpenSSL"

_in_use: set[NativeConnection] = set()  # C has pointers into these
_method = ""


class Admitted(NamedTuple):
    """An authenticated peer's name and rights; the fields are those of `struct member_peer`."""

    name: str = ""
    databases: Iterable[str] = ()
    rights: int = 0
    is_certificate: bool = False
    max_per_host: int = 0
    #: Gets id and address of a CONNECT; returns the response that refuses it, or no bytes.
    check_connect: Callable[[int, str], bytes] | None = None


class NativeConnection:
    """A connection that libdqlite takes over once it gets a socket whose peer is `stub_address`.

    Any thread may call its methods.
    """

    def __init__(
        self, raw: socket.socket, tunnel: Tunnel | None, received: bytes, who: Admitted
    ) -> None:
        """Take `raw` and `tunnel`, which the caller must not use any more.

        `received`: plain bytes that libdqlite reads first.
        Raises OSError if there is no memory for the connection; the caller then keeps `raw`.
        """
        ffi, lib = _with_callbacks()
        self.tunnel = tunnel
        self.who = who
        self.stub_address = f"\0dqlite-gate {raw.fileno()} {secrets.token_hex(8)}"
        self.problem = ""  #: why it has ended, if that is worth a warning
        self._lock = threading.Lock()

        texts = {
            "stand_in": self.stub_address[1:],
            "name": who.name.replace("\0", "\\0"),
            "databases": "".join(f"{each}\0" for each in who.databases),
        }
        # `peer` only points to these buffers, so the attribute has to keep them alive.
        self._fields = {
            field: ffi.new("char[]", text.encode(errors="backslashreplace"))
            for field, text in texts.items()
        }
        self._fields["owner"] = ffi.new_handle(self)

        peer = ffi.new("struct member_peer *", self._fields)
        self._peer = peer
        peer.rights = who.rights
        peer.is_certificate = who.is_certificate
        peer.most_of_host = min(who.max_per_host, 2**31 - 1)
        if who.check_connect is not None:
            peer.check_connect = lib.member_check_connect

        if tunnel is not None:
            peer.has_ended = tunnel.has_ended
            peer.ssl = _ssl_pointer(tunnel) if _method == DIRECT else ffi.NULL
            directly = ffi.addressof(lib, "member_convert_directly")
            peer.convert = directly if peer.ssl else lib.member_convert

        raw.setblocking(False)
        self._pointer = lib.member_offer_tunnel(raw.fileno(), peer, received, len(received))
        if not self._pointer:
            raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))
        raw.detach()
        _in_use.add(self)

    def connect(self, address: str, timeout: float) -> None:
        """Make libdqlite accept the connection, at its abstract socket `address`.

        Raises OSError, and aborts the connection, if that socket cannot be reached.
        """
        try:
            with socket.socket(socket.AF_UNIX) as stub:
                stub.settimeout(timeout)
                stub.bind(self.stub_address)
                stub.connect(address)
        except OSError:
            self.abort()
            raise

    def abort(self) -> None:
        """Stop all traffic; libdqlite closes the socket when it next uses it."""
        with self._lock:
            if self._pointer:
                _with_callbacks()[1].member_cut_tunnel(self._pointer)
        self.has_ended()

    def retire(self) -> None:
        """Make Raft close it and connect again, after it has sent its next message."""
        with self._lock:
            if self._pointer:
                _with_callbacks()[1].member_retire_tunnel(self._pointer)

    def has_ended(self) -> bool:
        """Whether the socket is closed; this call then frees the connection's memory."""
        ffi, lib = _with_callbacks()
        with self._lock:
            if not self._pointer or not lib.member_free_tunnel(self._pointer):
                return not self._pointer

            self._pointer = None
            self.tunnel = None
            self._fields.clear()
            _in_use.remove(self)
            if reason := ffi.string(self._peer.response + 2 * WORD):  # the text of a FAILURE
                self.problem = f"refuses this member: {reason.decode(errors='replace')}"
            elif self._peer.has_failed:
                self.problem = "connection lost: it has sent a TLS alert or a damaged record"
        return True


@cache
def _with_callbacks() -> tuple[Any, Any]:
    """Return `ffi` and `lib`, after defining the functions of `struct member_peer`."""
    ffi: Any
    lib: Any
    ffi, lib = _binding()

    def member_convert(peer: Any, step: int, data: Any, size: int, out: Any, limit: int) -> int:
        tunnel = ffi.from_handle(peer.owner).tunnel
        try:
            if step == lib.MEMBER_UNSEAL:
                result = tunnel.unseal(ffi.buffer(data, size))
                peer.has_ended = tunnel.has_ended
                if tunnel.seal():
                    return -1
            else:
                if step == lib.MEMBER_CLOSE:
                    with suppress(ssl.SSLWantReadError):  # for the peer's `close_notify`
                        tunnel.tls.unwrap()
                result = tunnel.seal(ffi.buffer(data, size))
        except OSError:
            return -1
        count = min(len(result), limit)
        ffi.memmove(out, result, count)
        return count

    def member_check_connect(owner: Any, node_id: int, address: Any, out: Any, limit: int) -> int:
        text = ffi.string(address).decode("ascii", "backslashreplace")
        response = ffi.from_handle(owner).who.check_connect(node_id, text)[:limit]
        ffi.memmove(out, response, len(response))
        return len(response)

    for callback in (member_convert, member_check_connect):
        ffi.def_extern(error=-1)(callback)
    return ffi, lib


def tls_method() -> str:
    """Return how this process encrypts, in words, or "" before `try_direct_calls`."""
    return _method


def try_direct_calls(make_pair: Callable[[], tuple[Tunnel, Tunnel]]) -> None:
    """Use direct calls from now on, if they pass a test between two connected tunnels.

    They rely on a private field of CPython, so call this only in a member's own process.
    """
    global _method  # noqa: PLW0603 - OpenSSL is the process's
    if not _method:
        reason = _blocked_reason(make_pair)
        _method = f"Python's ssl module, since {reason}" if reason else DIRECT


def _blocked_reason(make_pair: Callable[[], tuple[Tunnel, Tunnel]]) -> str:
    """Return why direct calls cannot be used, or ""."""
    if os.environ.get(SWITCH):
        return f"{SWITCH} is set"
    if sys.implementation.name != "cpython" or sys.version_info[:2] not in TESTED or sys.abiflags:
        return "direct calls to OpenSSL are not tested with this Python"

    module = getattr(sys.modules["_ssl"], "__file__", None)
    if not module or not _with_callbacks()[1].member_find_openssl(os.fsencode(module)):
        return "this Python does not export the functions of its OpenSSL"

    with suppress(OSError, ValueError):
        if _passes_self_test(*make_pair()):
            return ""
    return "direct calls to OpenSSL have failed their self-test"


def _passes_self_test(client: Tunnel, server: Tunnel) -> bool:
    ffi, lib = _with_callbacks()
    peer = ffi.new("struct member_peer *", {"ssl": _ssl_pointer(server)})
    plain = os.urandom(RECORD + 1)
    out = ffi.new("char[]", 2 * RECORD)

    def convert(step: int, data: bytes) -> bytes:
        count = lib.member_convert_directly(peer, step, data, len(data), out, len(out))
        return bytes(ffi.buffer(out, max(count, 0)))

    return (
        bool(peer.ssl)
        and convert(lib.MEMBER_UNSEAL, client.seal(plain)) == plain
        and client.unseal(convert(lib.MEMBER_SEAL, plain)) == plain
    )


def _ssl_pointer(tunnel: Tunnel) -> Any:
    """Return the `SSL *` in CPython's object; NULL unless the fields around it are as expected."""
    ffi = _with_callbacks()[0]
    inner = getattr(tunnel.tls, "_sslobj", None)
    if type(inner) is not sys.modules["_ssl"]._SSLSocket:
        return ffi.NULL

    its_socket, pointer, context = ffi.cast("uintptr_t *", id(inner) + object.__basicsize__)[0:3]
    is_as_expected = (its_socket, context) == (0, id(tunnel.tls.context))
    return ffi.cast("void *", pointer if is_as_expected else 0)
