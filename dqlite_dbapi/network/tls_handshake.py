"""The client's TLS handshake, with the driver's errors; for both runners."""

from __future__ import annotations

from collections.abc import Generator

from dqlite_dbapi.errors import OperationalError
from dqlite_dbapi.network.tunnel import Tunnel
from dqlite_dbapi.tls import TLS


def tunnel_to(address: str, tls: TLS) -> Tunnel:
    """Return a tunnel for a new connection; call `handshake` next."""
    try:
        return Tunnel(tls.context, tls.name_for(address))
    except ValueError:
        reason = "the host name cannot be in a certificate"
        raise OperationalError(reason, address=address) from None


def handshake(tunnel: Tunnel, address: str, tls: TLS, deadline: float) -> Generator[bytes, bytes]:
    """Do the handshake before `deadline` (monotonic); a flow of exchanges outside the tunnel."""
    try:
        yield from tunnel.handshake(deadline)
        tls.check_version(tunnel.tls)
    except OSError as error:
        raise tls.failure(error, address) from None
