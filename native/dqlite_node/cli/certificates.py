"""`python -m dqlite_node certs`: makes an authority and certificates with roles for the gate.

It needs the package `cryptography`.
"""

from __future__ import annotations

import datetime
import ipaddress
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from dqlite_dbapi.cli.help_text import argument, examples, option
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import printable
from dqlite_node.errors import NodeError
from dqlite_node.gate.rights import ROLES
from dqlite_node.gate.tls import ID_URI, MEMBER, ROLE_URI

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

DAYS = 365
AUTHORITY_DAYS = 3650
CLOCK_SKEW = datetime.timedelta(days=1)  # so that a machine whose clock is behind can use them
AUTHORITY = "ca"


class Pair(NamedTuple):
    """Paths of a certificate and its key, PEM files of mode 0600."""

    cert: Path
    key: Path


def _need_cryptography() -> None:
    try:
        import cryptography  # noqa: F401
    except ImportError as error:
        raise NodeError(
            "the package cryptography is required to make certificates",
            hint="pip install 'dqlite-python[tls]'",
        ) from error


def pair_in(directory: Path, name: str) -> Pair:
    """Return the paths of the pair called `name`."""
    plain = re.sub(r"[^A-Za-z0-9._-]+", "_", name).strip(".") or "_"
    return Pair(directory / f"{plain}.pem", directory / f"{plain}.key")


def make_authority(directory: Path, *, days: int = AUTHORITY_DAYS) -> tuple[Pair, bool]:
    """Make `ca.pem` and `ca.key` unless they exist; returns them, and whether they are new.

    Creates the directory with mode 0700 if it is missing. Raises NodeError without `cryptography`,
    or if only one of the two files exists.
    """
    _need_cryptography()
    from cryptography import x509

    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    pair = pair_in(directory, AUTHORITY)
    existing = [path for path in pair if path.exists()]
    if len(existing) == 1:
        raise NodeError(
            f"{existing[0]} exists without the other file of the pair",
            hint=f"restore the missing one of {pair.cert} and {pair.key}",
        )
    if existing:
        return pair, False

    key = _new_key()
    name = _name("dqlite authority")
    builder = _builder(name, name, key, days).add_extension(
        x509.BasicConstraints(ca=True, path_length=0), critical=True
    )
    _write(pair, builder.add_extension(_usage(signs=True), critical=True), key, key)
    return pair, True


def issue(
    directory: Path,
    name: str,
    roles: Iterable[str],
    *,
    hosts: Sequence[str] = (),
    ids: Iterable[int] = (),
    days: int = DAYS,
) -> Pair:
    """Make a pair signed by the directory's authority; replaces an earlier pair of that name.

    `hosts`: host names and IP addresses, required for a member. `ids`: limits a member's
    certificate to these member ids. Raises NodeError for an unknown role, or a member without host.
    """
    _need_cryptography()
    from cryptography import x509

    granted = sorted(set(roles))
    _check(name, granted, hosts)

    uris = [f"{ROLE_URI}{role}" for role in granted] + [f"{ID_URI}{number}" for number in ids]
    names: list[Any] = [x509.UniformResourceIdentifier(uri) for uri in uris]
    names += [_general_name(host) for host in hosts]

    key = _new_key()
    authority, signer = _load(pair_in(directory, AUTHORITY))
    builder = (
        _builder(_name(name), authority.subject, key, days)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(_purposes(MEMBER in granted)), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )

    pair = pair_in(directory, name)
    _write(pair, builder, key, signer)
    return pair


def _check(name: str, roles: list[str], hosts: Sequence[str]) -> None:
    unknown = set(roles) - ROLES.keys()
    if unknown or not roles:
        raise NodeError(f"role {', '.join(unknown) or 'missing'} is not one of {', '.join(ROLES)}")
    if MEMBER in roles and not hosts:
        raise NodeError(f"{name}: a member's certificate needs its host name or IP address")
    if pair_in(Path(), name) == pair_in(Path(), AUTHORITY):
        raise NodeError(f"{name!r} is reserved for the authority; choose another name")


def _purposes(is_member: bool) -> list[x509.ObjectIdentifier]:
    """Return the purposes for which a certificate is valid.

    A client's certificate is not valid for servers, so its owner cannot pose as a member.
    """
    from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

    servers = [Purpose.SERVER_AUTH] if is_member else []
    return [*servers, Purpose.CLIENT_AUTH]


def _general_name(host: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        return x509.DNSName(host)
    except ValueError as error:
        raise NodeError(f"{host!r} is not a host name: {error}") from error


def _name(common_name: str) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name[:64])])


def _new_key() -> EllipticCurvePrivateKey:
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _usage(*, signs: bool) -> x509.KeyUsage:
    from cryptography import x509

    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    from cryptography import x509

    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW - datetime.timedelta(days=max(0, -days)))
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _load(pair: Pair) -> tuple[x509.Certificate, EllipticCurvePrivateKey]:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        certificate = x509.load_pem_x509_certificate(pair.cert.read_bytes())
        key = load_pem_private_key(pair.key.read_bytes(), password=None)
    except (OSError, ValueError, TypeError) as error:
        raise NodeError(f"the authority {pair.cert} cannot be used: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise NodeError(f"the authority {pair.key} was not made by this command")
    return certificate, key


def _write(
    pair: Pair,
    builder: x509.CertificateBuilder,
    key: EllipticCurvePrivateKey,
    signer: EllipticCurvePrivateKey,
) -> None:
    """Replace each of the two files in one step.

    A gate that reads them in between finds that they do not fit, and tries again a second later.
    """
    from cryptography.hazmat.primitives import hashes, serialization

    certificate = builder.sign(signer, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )

    write_file(pair.key, private, is_shared=True)
    write_file(pair.cert, certificate.public_bytes(pem), is_shared=True)


@click.command(
    epilog=examples("python -m dqlite_node certs pki --member db1,10.0.0.1 --client shop")
)
@argument(
    "directory",
    "Directory for the certificates and keys.",
    type=click.Path(file_okay=False, path_type=Path),
)
@click.option(
    "--member", "members", multiple=True, metavar="HOST[,HOST...]",
    help="Create a member's certificate, named after the first host. List all host names and IP"
    " addresses of the member. Can be repeated.",
)  # fmt: skip
@click.option(
    "--client",
    "clients",
    multiple=True,
    metavar="NAME",
    help="Create a certificate for a client that may run SQL. Can be repeated.",
)
@click.option(
    "--backup",
    "backups",
    multiple=True,
    metavar="NAME",
    help="Create a certificate that may run SQL and copy databases. Can be repeated.",
)
@click.option(
    "--operator",
    "operators",
    multiple=True,
    metavar="NAME",
    help="Create a certificate that may also add, change and remove members. Can be repeated.",
)
@option(
    "--id",
    "ids",
    metavar="ID",
    show_default="any id",
    multiple=True,
    type=click.IntRange(1),
    help="Limit the members' certificates to this member id. Can be repeated.",
)
@click.option(
    "--days",
    metavar="DAYS",
    type=click.IntRange(1, AUTHORITY_DAYS),
    default=DAYS,
    show_default=True,
    help="How long the certificates are valid.",
)
@click.option("--renew", is_flag=True, help="Replace certificates that already exist.")
def certs(
    directory: Path,
    members: tuple[str, ...],
    clients: tuple[str, ...],
    backups: tuple[str, ...],
    operators: tuple[str, ...],
    ids: tuple[int, ...],
    days: int,
    renew: bool,
) -> None:
    """Create TLS certificates for members and clients.

    Each certificate gets its own key. If DIRECTORY has no certificate authority to sign them, the
    command creates one first.
    """
    if ids and not members:
        click.echo("--id has no effect without --member", err=True)

    requests: list[tuple[str, list[str], list[str]]] = []
    for member in members:
        hosts = [host.strip() for host in member.split(",") if host.strip()]
        requests.append((hosts[0] if hosts else member, [MEMBER], hosts))
    requests += [(name, ["client"], []) for name in clients]
    requests += [(name, ["client", "backup"], []) for name in backups]
    requests += [(name, ["operator"], []) for name in operators]

    try:
        pair, is_new = make_authority(directory)
        click.echo(printable(f"{'made' if is_new else 'kept'} {pair.cert}, {pair.key}"))
        for name, roles, hosts in requests:
            pair = pair_in(directory, name)
            if not renew and any(path.exists() for path in pair):
                raise NodeError(f"{pair.cert} already exists", hint="use --renew to replace it")
            issue(directory, name, roles, hosts=hosts, ids=ids if hosts else (), days=days)
            click.echo(printable(f"made {pair.cert}, {pair.key}"))
    except NodeError as error:
        raise click.ClickException(printable(str(error))) from None
