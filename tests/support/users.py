"""Users and certificates of every kind on one secured cluster, and raw connections for them."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from typing import Any

from dqlite_dbapi import Client, tls_context
from dqlite_dbapi.options import split_address
from dqlite_dbapi.passwords import MEMBER_USER
from dqlite_dbapi.protocol.login import log_in
from dqlite_node import LocalCluster
from dqlite_node.gate.tls import TLSFiles
from tests.support.certificates import Certificates
from tests.support.logins import OLD
from tests.support.raw import RawClient

OWN = "shop"  #: the database of the users of named databases
OTHER = "payroll"
#: Name -> role and databases.
USERS = {
    "reader": ("reader", None),
    "writer": ("client", None),
    "shop-reader": ("reader", [OWN]),
    "shop-writer": ("client", [OWN, "shop-spare"]),
    "operator": ("operator", None),
}


class Secured:
    """A cluster that takes both passwords and certificates, with `USERS` and two databases.

    `who` is a key of `USERS`, `secret`, or a certificate such as `client.pem`.
    """

    def __init__(
        self, cluster: LocalCluster, certificates: Certificates, bare: TLSFiles | None = None
    ) -> None:
        """`bare`: the certificate `bare.pem`, which has no role."""
        self.cluster = cluster
        self._bare = bare
        self._certificates = certificates
        with self.client("secret") as client:
            self._passwords = {
                name: client.add_user(name, role=role, databases=databases)
                for name, (role, databases) in USERS.items()
            }
        for database in (OWN, OTHER):
            with self.raw("secret", database=database) as raw:
                raw.execute("CREATE TABLE kept AS SELECT 7 AS x")

    def add_user(self, name: str) -> None:
        """Add a user who may write to all databases; `who` can then be its name."""
        with self.client("secret") as client:
            self._passwords[name] = client.add_user(name)

    def options(self, who: str) -> dict[str, Any]:
        """Return the options of the driver."""
        if who == "bare.pem" and self._bare:
            return self._bare.client_options
        if who.endswith(".pem"):
            return self._certificates.options(who.removesuffix(".pem"))
        login = {"secret": OLD} if who == "secret" else self._login(who)
        return {**self._certificates.options(None), **login}

    def client(self, who: str) -> Client:
        """Return a new cluster client."""
        return Client(self.cluster.addresses, timeout=30, **self.options(who))

    def raw(self, who: str, address: str | None = None, database: str | None = None) -> RawClient:
        """Connect to a member, by default to the leader."""
        address = address or self.cluster.wait_leader()
        return RawClient(self._socket(who, address), database, patience=30_000)

    def _login(self, who: str) -> dict[str, str]:
        return {"user": who, "password": self._passwords[who]}

    def _socket(self, who: str, address: str) -> ssl.SSLSocket:
        options = self.options(who)
        context = tls_context(**{n[4:]: v for n, v in options.items() if n.startswith("tls_")})
        host, port = split_address(address)
        peer = context.wrap_socket(socket.create_connection((host, port), 30), server_hostname=host)
        if not who.endswith(".pem"):
            user, password = options.get("user", MEMBER_USER), options.get("password", OLD)
            flow = log_in(user, password, peer.getpeercert(True), address, lambda: False)
            with suppress(StopIteration):
                peer.sendall(next(flow))
                while answer := peer.recv(4096):
                    peer.sendall(flow.send(answer))
        return peer
