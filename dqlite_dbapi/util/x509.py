"""Reads the key and expiry of certificates that OpenSSL has accepted, which `ssl` lacks."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, NamedTuple

_VERSION = 0xA0  #: tag of the optional first field (RFC 5280, 4.1)
_LONG = 0x80  #: in a length: the other bits say how many bytes it has
_UTC_TIME = 0x17  #: tag of a time whose year has two digits


class Link(NamedTuple):
    """One certificate of a chain: its public key, and when it expires, in seconds since 1970."""

    key: bytes
    expires: float

    @classmethod
    def from_der(cls, certificate: bytes) -> Link:
        """Read a certificate in DER form. Raises ValueError or IndexError if it is malformed."""
        _, whole = _elements(certificate)[0]
        _, signed = _elements(whole)[0]
        # These are: serial number, signature, issuer, validity, subject, public key.
        fields = [content for tag, content in _elements(signed) if tag != _VERSION]

        tag, end = _elements(fields[3])[1]
        text = end.decode()
        if tag == _UTC_TIME:
            text = ("20" if text < "50" else "19") + text
        year = int(text[:4])
        month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(4, 14, 2))

        expires = datetime(year, month, day, hour, minute, second, tzinfo=UTC)
        return cls(fields[5], expires.timestamp())


def verified_chain(connection: Any) -> list[bytes]:
    """Return the chain of an `SSLSocket`'s or `SSLObject`'s peer in DER form, the authority last.

    It is empty for a resumed session.
    """
    import _ssl

    # gevent's sockets lack the public method.
    chain = connection._sslobj.get_verified_chain() or ()
    return [each.public_bytes(_ssl.ENCODING_DER) for each in chain]


def _elements(data: bytes) -> list[tuple[int, bytes]]:
    """Split DER into tags and contents."""
    elements = []
    at = 0
    while at < len(data):
        tag = data[at]
        size = data[at + 1]
        at += 2
        if size & _LONG:
            digits = size - _LONG
            size = int.from_bytes(data[at : at + digits], "big")
            at += digits
        elements.append((tag, data[at : at + size]))
        at += size
    return elements
