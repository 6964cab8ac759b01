"""A TLS proxy for members without TLS, and the certificates for it."""

from __future__ import annotations

import datetime
import select
import socket
import ssl
from pathlib import Path
from typing import NamedTuple

try:
    import trustme
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("install it with: pip install trustme") from error

from tests.support.fakeserver import FakeServer, secured

_PATIENCE = 10.0


class ClientFiles(NamedTuple):
    """Paths of a client's certificate and key."""

    cert: str
    key: str


class Authority:
    """A certificate authority for servers and clients."""

    def __init__(self) -> None:
        self._ca = trustme.CA()

    def write(self, directory: Path) -> str:
        """Write the certificate of the authority to a file, and return its path."""
        path = directory / "ca.pem"
        self._ca.cert_pem.write_to_path(path)
        return str(path)

    def server(
        self, *names: str, clients: Authority | None = None, days: int = 30
    ) -> ssl.SSLContext:
        """Return the context of a server, with a certificate for `names` that is valid for `days`.

        `clients`: the authority that must have signed the certificates of clients.
        """
        now = datetime.datetime.now(datetime.UTC)
        issued = self._ca.issue_cert(
            *names,
            not_before=now - datetime.timedelta(days=60),
            not_after=now + datetime.timedelta(days=days),
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        issued.configure_cert(context)
        if clients is not None:
            clients.trust(context)
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def client(self, directory: Path) -> ClientFiles:
        """Write the certificate and key of a client to files."""
        issued = self._ca.issue_cert("client@example.org")
        files = ClientFiles(str(directory / "client.pem"), str(directory / "client.key"))
        issued.cert_chain_pems[0].write_to_path(files.cert)
        issued.private_key_pem.write_to_path(files.key)
        return files

    def trust(self, context: ssl.SSLContext) -> None:
        """Make `context` trust this authority."""
        self._ca.configure_trust(context)


class TLSProxy(FakeServer):
    """Accepts TLS on a loopback port, and forwards the decrypted bytes to a member."""

    def __init__(self, target: str, context: ssl.SSLContext) -> None:
        super().__init__(self._relay)
        host, _, port = target.rpartition(":")
        self._target = (host, int(port))
        self._context = context

    def _relay(self, accepted: socket.socket) -> None:
        accepted.settimeout(_PATIENCE)
        with (
            secured(accepted, self._context) as client,
            socket.create_connection(self._target) as member,
        ):
            client.settimeout(_PATIENCE)
            while True:
                ready, _, _ = select.select([client, member], [], [], 1.0)
                if not ready:  # on Windows, a shutdown does not end the wait, but it lets this fail
                    socket.socket.send(client, b"")
                if client in ready and not _pass_on(client, member):
                    return
                if member in ready:
                    chunk = member.recv(65536)
                    if not chunk:
                        return
                    client.sendall(chunk)


def _pass_on(client: ssl.SSLSocket, member: socket.socket) -> bool:
    """Forward all received bytes; False if the client has closed the connection."""
    while True:  # TLS may have decrypted more than `select` can see
        client.settimeout(0)
        try:
            chunk = client.recv(65536)
        except ssl.SSLWantReadError:
            return True
        finally:
            client.settimeout(_PATIENCE)
        if not chunk:
            return False
        member.sendall(chunk)
