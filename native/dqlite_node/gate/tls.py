"""Loads and checks a member's certificate, and reloads it when its files change.

A certificate has roles, as URIs such as `dqlite://role/member`; `rights.ROLES` says what
each role may do. A member's certificate can also be limited to member ids: `dqlite://id/17`.
"""

from __future__ import annotations

import base64
import ipaddress
import math
import os
import re
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi import Error, tls_context
from dqlite_dbapi.network.tunnel import Tunnel
from dqlite_dbapi.options import split_address
from dqlite_dbapi.tls import PemFiles
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.util.x509 import Link, verified_chain
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.gate.rights import ROLES, Identity

ROLE_URI = "dqlite://role/"
ID_URI = "dqlite://id/"
MEMBER = "member"
DAY = 86400.0
WARN_DAYS = 14
_HINT = "make a valid certificate with python -m dqlite_node certs"
_DATE_ERRORS = (9, 10)  #: OpenSSL's errors for certificates that are not yet valid, or have expired
_MAX_ROUNDS = 8  #: more than a handshake in memory takes
_PEM = re.compile(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----(.*?)-----END", re.DOTALL)
_HASHED = "[0-9a-f]" * 8 + ".[0-9]*"  #: the files that OpenSSL reads in a folder of authorities

_log = get_logger("dqlite_node")


@dataclass(frozen=True)
class TLSFiles:
    """PEM files for TLS between members and with clients.

    Args:
        ca: The certificates of the trusted authorities.
        cert: The member's own certificate.
        key: Its private key. Leave it out if `cert` has both.
        key_password: The password of an encrypted key.
        server_name: A name that all members have in their certificates. By default, a member's
            certificate must name the host of its address.
        default_role: The role of certificates without one, such as go-dqlite's. None refuses them.
        connections: The maximum number of connections from one client address. Members do not
            count.

    Raises:
        NodeError: `default_role` is not a role, or `connections` is less than 1.
    """

    ca: str
    cert: str
    key: str | None = None
    key_password: str | None = field(default=None, repr=False)
    server_name: str | None = None
    default_role: str | None = None
    connections: int = 256

    def __post_init__(self) -> None:
        for name in ("ca", "cert", "key"):
            value = getattr(self, name)
            if value is not None:
                object.__setattr__(self, name, os.path.abspath(os.fspath(value)))

        if self.default_role not in (None, *ROLES):
            raise NodeError(f"default_role {self.default_role!r} is not one of {', '.join(ROLES)}")
        if self.connections < 1:
            raise NodeError("connections must be at least 1")

    @classmethod
    def from_json(cls, data: Mapping[str, Any] | None) -> TLSFiles | None:
        """Rebuild files that went through `dataclasses.asdict` and JSON.

        Args:
            data: The fields by name, or None.

        Returns:
            The files, or None if `data` is None.
        """
        return None if data is None else cls(**data)

    @property
    def client_options(self) -> dict[str, Any]:
        """Options for `dqlite_dbapi.connect` and `Client` with the same files."""
        names = {"server_name": "tls_server_name", "key_password": "tls_key_password"}
        kept = ("ca", "cert", "key", "key_password", "server_name")
        values = {name: value for name, value in asdict(self).items() if name in kept}
        return {
            names.get(name, f"tls_{name}"): value
            for name, value in values.items()
            if value is not None
        }

    def name_for(self, address: str) -> str:
        """Return the name that a member's certificate must have.

        Args:
            address: The member's address, as `host:port`.

        Returns:
            `server_name` if it is set, and otherwise the host.
        """
        return self.server_name or split_address(address)[0]

    def client_context(self) -> ssl.SSLContext:
        """Make a context to connect to peers.

        Raises:
            InterfaceError: A file cannot be used. The message names it.
        """
        return tls_context(ca=self.ca, cert=self.cert, key=self.key, key_password=self.key_password)

    def server_context(self) -> ssl.SSLContext:
        """Make a context to accept peers, which need a certificate of the same authorities."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED

        if os.path.isdir(self.ca):
            context.load_verify_locations(capath=self.ca)
        else:
            context.load_verify_locations(self.ca)
        context.load_cert_chain(self.cert, self.key, password=self.key_password or "")
        return context

    def authorities(self) -> dict[bytes, float]:
        """Return the keys of the authorities, and when each expires; their names may be equal."""
        ca = Path(self.ca)
        paths = ca.glob(_HASHED) if ca.is_dir() else [ca]
        links = []
        for path in paths:
            with suppress(OSError, ValueError, IndexError):  # OpenSSL passes over it as well
                links += [
                    Link.from_der(base64.b64decode(each))
                    for each in _PEM.findall(path.read_bytes())
                ]
        return dict(sorted(links))  # of one key's certificates, the last to expire counts


class Certificate(NamedTuple):
    """What a verified peer's certificate says; `expires` in seconds since 1970.

    `ids` has 0, which is no member's id, for each id that is not a number.
    """

    hosts: frozenset[str]
    roles: frozenset[str]
    ids: frozenset[int]
    expires: float
    subject: str = ""

    @classmethod
    def from_peer(
        cls, decoded: Mapping[str, Any] | None, default_role: str | None = None
    ) -> Certificate:
        """Read the result of `SSLSocket.getpeercert`."""
        decoded = decoded or {}
        alternatives = decoded.get("subjectAltName", ())
        uris = [value for kind, value in alternatives if kind == "URI"]
        roles = {uri[len(ROLE_URI) :] for uri in uris if uri.startswith(ROLE_URI)}
        ids = {uri[len(ID_URI) :] for uri in uris if uri.startswith(ID_URI)}
        if not roles and default_role is not None:
            roles = {default_role}

        return cls(
            frozenset(_normalize(v) for kind, v in alternatives if kind in ("DNS", "IP Address")),
            frozenset(roles & ROLES.keys()),
            frozenset(int(each) if each.isascii() and each.isdigit() else 0 for each in ids),
            ssl.cert_time_to_seconds(decoded["notAfter"]) if "notAfter" in decoded else 0.0,
            ", ".join(value for part in decoded.get("subject", ()) for _, value in part),
        )

    @property
    def identity(self) -> Identity:
        """Its holder, with the rights of all its roles."""
        return Identity.of_certificate(self.subject, self.roles)

    def holds(self, host: str) -> bool:
        """Whether the certificate is valid for a host; `*.domain` stands for one label."""
        wanted = _normalize(host)
        _, dot, parent = wanted.partition(".")
        return wanted in self.hosts or (bool(dot) and f"*.{parent}" in self.hosts)


def _normalize(host: str) -> str:
    """Return one spelling for equal host names and IP addresses."""
    try:
        return str(ipaddress.ip_address(host.strip()))
    except ValueError:
        return host.strip().lower().rstrip(".")


class Chain(NamedTuple):
    """A peer's chain of trust: the keys of its authorities, and when its certificates expire."""

    authorities: frozenset[bytes]
    expires: float

    @classmethod
    def of(cls, session: ssl.SSLObject, authorities: Mapping[bytes, float]) -> Chain:
        """Read the chain of a finished handshake, for which `authorities` were trusted."""
        links = [Link.from_der(each) for each in verified_chain(session)]
        # A resumed session does not report its authority, so it depends on all of them.
        used = {link.key for link in links if link.key in authorities} or authorities
        links = links or [Link.from_der(session.getpeercert(binary_form=True) or b"")]
        ends = [link.expires for link in links if link.key not in authorities]
        return cls(frozenset(used), min(ends, default=math.inf))

    def end(self, authorities: Mapping[bytes, float]) -> float:
        """Return when the trust ends, if these are the authorities now, or 0 if one has left."""
        return min([self.expires, *(authorities.get(key, 0.0) for key in self.authorities)])


class Credentials(NamedTuple):
    """The contexts for both directions, the member's own certificate, and whom they trust.

    `der`: the member's certificate in DER form, to which logins are bound.
    """

    server: ssl.SSLContext
    client: ssl.SSLContext
    own: Certificate
    authorities: Mapping[bytes, float]
    der: bytes


def load(files: TLSFiles, address: str, *, has_logins: bool = False) -> Credentials:
    """Read the files, and check that a peer would accept this member at `address`.

    Raises NodeStartError if they cannot be used, do not belong together or have expired, or if the
    certificate lacks the address's host or the role of a member.

    `has_logins`: peers may come without a certificate.
    """
    try:
        client = files.client_context()
        server = files.server_context()
        authorities = files.authorities()
        session = connected_pair(client, server, files.name_for(address))[0].tls
    except ssl.SSLCertVerificationError as error:
        reason = error.verify_message.rstrip(".")
        hint = f"check the clock, or {_HINT}" if error.verify_code in _DATE_ERRORS else _HINT
        raise _unusable(address, f"{files.cert}: {reason}", hint) from error
    except Error as error:
        raise _unusable(address, error.message, error.hint) from error
    except (OSError, ValueError) as error:
        raise _unusable(address, f"{files.cert}: {error}") from error

    own = Certificate.from_peer(session.getpeercert(), files.default_role)
    own = own._replace(expires=Chain.of(session, authorities).end(authorities))
    if MEMBER not in own.roles:
        raise _unusable(address, f"{files.cert} has no role {ROLE_URI}{MEMBER}")
    if 0 in own.ids:
        raise _unusable(address, f"{files.cert} has a URI {ID_URI}... without a member's id")

    if has_logins:
        server.verify_mode = ssl.CERT_OPTIONAL
    return Credentials(server, client, own, authorities, session.getpeercert(True) or b"")


def _unusable(address: str, reason: str, hint: str | None = None) -> NodeStartError:
    return NodeStartError(
        f"TLS cannot be used: {reason}",
        address=address,
        hint=hint or _HINT,
    )


def connected_pair(
    client: ssl.SSLContext, server: ssl.SSLContext, name: str | None = None
) -> tuple[Tunnel, Tunnel]:
    """Do a handshake in memory; returns the client's side and the server's."""
    pair = Tunnel(client, name), Tunnel(server, is_server=True)
    flows = {side: side.handshake() for side in pair}
    message = b"".join(next(flow) for flow in flows.values())  # only the client has one

    # The sides take turns, the server first. A side leaves `flows` when it has finished.
    for side in pair[::-1] * _MAX_ROUNDS:
        if side not in flows:
            side.unseal(message)  # session tickets
            return pair
        try:
            message = flows[side].send(message)
        except StopIteration:
            del flows[side]
            message = side.seal()
    raise ValueError("a test handshake with itself did not finish")


class Keyring:
    """The credentials in use; replaces them when the files change."""

    def __init__(self, files: TLSFiles, address: str, *, has_logins: bool = False) -> None:
        """Load the files. Takes the arguments of `load`, and raises NodeStartError as it does."""
        self.files = files
        self._load = partial(load, files, address, has_logins=has_logins)
        self._address = address
        self._watched = PemFiles(files.ca, files.cert, files.key, None)
        self._versions = self._watched.versions()
        self._problem = ""  # with the newest files
        self._warned = 0.0  # when `warn_of_expiry` last logged
        self.current = self._load()

    @property
    def trouble(self) -> str:
        """Why the newest files cannot be used, or ""."""
        problem = self._problem
        return f"it keeps its old certificate, and could not restart: {problem}" if problem else ""

    def refresh(self, *, always: bool = False) -> None:
        """Load changed files; if they cannot be used, log that and keep the old credentials.

        They are tried again: their permissions may be set later, or they may not be valid yet.
        """
        versions = self._watched.versions()
        if versions == self._versions and not always and not self._problem:
            return

        try:
            loaded = self._load()
        except NodeStartError as error:
            if always or error.message != self._problem:
                _log.error("member %s keeps its old certificate: %s", self._address, error.message)
            self._problem = error.message
        else:
            if self._watched.versions() != versions:  # half a file may lack an authority
                return
            self.current = loaded
            self._versions = versions
            self._problem = ""
            self._warned = 0.0
            _log.info("member %s has reloaded its certificate", self._address)

    def why_revoked(self, chain: Chain) -> str:
        """Return why a peer that was accepted with `chain` is not trusted any more, or ""."""
        end = chain.end(self.current.authorities)
        if not end:
            return f"its authority is no longer in {self.files.ca}"
        return "its certificate or its authority has expired" if time.time() > end else ""

    def warn_of_expiry(self) -> None:
        """Log once a day that the certificate in use, or its authority, ends within WARN_DAYS."""
        now = time.time()
        left = (self.current.own.expires - now) / DAY
        if left < WARN_DAYS and now - self._warned > DAY:
            self._warned = now
            _log.warning(
                "member %s: its certificate %s, or its authority in %s, expires in %d days",
                self._address,
                self.files.cert,
                self.files.ca,
                max(int(left), 0),
            )
