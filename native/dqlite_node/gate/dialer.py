"""Makes a member's connections for Raft, with its certificate or its secret."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from dqlite_dbapi.credentials import MEMBER_USER, OPEN
from dqlite_dbapi.protocol.login import LONGEST, log_in
from dqlite_dbapi.tls import clear_error_queue, login_context
from dqlite_node.addresses import Dialer
from dqlite_node.gate.accounts import Accounts
from dqlite_node.gate.admission import Distrust
from dqlite_node.gate.tls import MEMBER, Certificate, Chain, Keyring


class TLSDialer(Dialer):
    """Connects to peers over TLS; libdqlite gets the plain end of a socket pair."""

    def __init__(
        self,
        proof: Keyring | Accounts,
        timeout: float,
        check: Callable[[str], None],
        adopt: Callable[[socket.socket, socket.socket, str, Distrust], bool],
        peer_timeout: float,
    ) -> None:
        """`proof`: has the certificate or the secret by which members know each other.

        `adopt` takes over the peer and the other end of the pair; False if it cannot.
        """
        super().__init__(timeout, check, peer_timeout)
        self._proof = proof
        self._adopt = adopt

    def _connect(self, address: str) -> int:
        with ExitStack() as on_error:
            peer = on_error.enter_context(self._open(address))
            on_error.callback(clear_error_queue)
            peer.settimeout(self._timeout)
            if isinstance(proof := self._proof, Keyring):
                files, used = proof.files, proof.current
                peer = used.client.wrap_socket(peer, server_hostname=files.name_for(address))
                on_error.enter_context(peer)
                if (
                    MEMBER
                    not in Certificate.from_peer(peer.getpeercert(), files.default_role).roles
                ):
                    raise ConnectionRefusedError(
                        "its certificate does not have the role of a member"
                    )
                distrust = partial(proof.distrust, Chain.of(peer, used.authorities))
            else:
                if (secret := proof.secrets[0]) != OPEN:
                    peer = on_error.enter_context(login_context().wrap_socket(peer))
                    self._log_in(peer, address, secret)
                distrust = partial(proof.distrust_secret, secret)
            ours, theirs = map(on_error.enter_context, socket.socketpair())
            if not self._adopt(peer, ours, address, distrust):
                raise ConnectionAbortedError("the member is being stopped")
            on_error.pop_all()
        return theirs.detach()

    def _log_in(self, peer: ssl.SSLSocket, address: str, secret: str) -> None:
        give_up = time.monotonic() + self._timeout
        shown = peer.getpeercert(binary_form=True) or b""
        flow = log_in(MEMBER_USER, secret, shown, address, lambda: time.monotonic() > give_up)
        with suppress(StopIteration):
            message = next(flow)
            while True:
                peer.sendall(message)
                if not (answer := peer.recv(LONGEST)):
                    raise ConnectionResetError("it has closed the connection during the login")
                message = flow.send(answer)
