"""The certificate of a member that has only a secret. It is made in memory, for one process.

Nobody checks its name or dates: the login proves that it belongs to a member.
"""

from __future__ import annotations

import datetime
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

_NO_EXPIRY = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)  # RFC 5280


@cache
def own_context() -> tuple[ssl.SSLContext, bytes]:
    """Return a server's context for TLS 1.3, and its certificate in DER form."""
    certificate, key = _new_pair()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0

    with _as_file(certificate) as certificate_path, _as_file(key) as key_path:
        context.load_cert_chain(certificate_path, key_path)
    return context, ssl.PEM_cert_to_DER_cert(certificate.decode())


def _new_pair() -> tuple[bytes, bytes]:
    """Return a self-signed certificate and its key, as PEM."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    pem = serialization.Encoding.PEM
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "dqlite")])
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now, _NO_EXPIRY
    )

    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(pem), private


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Give the path of a pipe with a short content: `ssl` reads only files."""
    reader, writer = os.pipe()
    try:
        with open(writer, "wb") as file:
            file.write(content)
        yield f"/proc/self/fd/{reader}"
    finally:
        os.close(reader)
