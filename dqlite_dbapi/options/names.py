"""Parses and checks members' addresses and database names."""

from __future__ import annotations

import re
from functools import lru_cache

from dqlite_dbapi.errors import InterfaceError
from dqlite_dbapi.util.redaction import shown_url

DEFAULT_PORT = 9001
DEFAULT_DATABASE = "main"
#: A database of every cluster, in which members check that their copies are up to date.
MEMBERS_DATABASE = "dqlite-members"
#: The database with the users of a cluster, and their password hashes.
USERS_DATABASE = "dqlite-users"
#: The placeholder for a removed database in a member's list of files. No client can open
#: this name, and it is a valid name for each reader of that list.
FREE_PLACE = "file:dqlite-free-place"
#: Hints for those who name a database as they would for SQLite.
DIR_HINT = "for a database in a local directory, write dqlite:///app?dir=data"
MEMORY_HINT = (
    "databases are always on disk: write dqlite:///app?dir=PATH with a temporary directory"
)
_ADDRESS = re.compile(r"[^\s:]+:[0-9]{2,5}")
MAX_NAME = 255
_MAX_PORT = 65535
#: Characters that no host name contains. They show, for example, a list where one host is expected.
_NOT_IN_HOST = frozenset(" ,;/?#@[]\\\"'")
#: A pattern for hosts in one pair of brackets; IPv6 addresses among them have their own.
BRACKETED = r"\[((?:[^\[\]]|\[[^\[\]]*\])+)\]"
_IPV6 = re.compile("[0-9a-fA-F:.]+(%.+)?")


def split_list(text: str) -> list[str]:
    """Split `h1:p,h2:p`, which may stand in brackets."""
    if "," in text and (match := re.fullmatch(BRACKETED, text)):
        text = match[1]
    return [part.strip() for part in text.split(",") if part.strip()]


@lru_cache(maxsize=1024)
def parse_address(text: str) -> str:
    """Check an address, and add the default port if it has none.

    An address is `host:port`, `[IPv6]:port`, or `@name` for an abstract Unix socket.
    Raises `InterfaceError` for anything else.
    """
    if text.startswith("@"):
        return text
    host, port = split_address(text)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def has_host_name(address: str) -> bool:
    """Return whether name servers decide where it leads."""
    import ipaddress

    if address.startswith("@"):
        return False
    try:
        ipaddress.ip_address(split_address(address)[0])
    except ValueError:
        return True
    return False


def is_loopback(address: str) -> bool:
    """Return whether only this machine can connect to it: `localhost`, 127.x.y.z or ::1."""
    import ipaddress

    host, _ = split_address(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


@lru_cache(maxsize=1024)
def split_address(text: str) -> tuple[str, int]:
    """Return the host, without brackets, and the port of an address.

    Raises `InterfaceError` if the address is invalid.
    """
    if text.startswith("["):
        host, closed, rest = text[1:].partition("]")
        port = rest[1:]
        valid = bool(closed) and rest[:1] in ("", ":")
    elif text.count(":") > 1:  # IPv6 without brackets, so without a port
        host = text
        port = ""
        valid = _IPV6.fullmatch(text) is not None
    else:
        host, _, port = text.partition(":")
        valid = True

    port = port or str(DEFAULT_PORT)
    valid = valid and _NOT_IN_HOST.isdisjoint(host) and host.isprintable()
    # A port alone would be taken for a host: 9001 is the IP address 0.0.35.41.
    if not (valid and host and _is_port(port) and not _is_port(host)):
        raise InterfaceError(
            f"{shown_url(text)!r} is not an address",
            hint="write host:port, [IPv6]:port or @name for an abstract Unix socket",
        )
    return host, int(port)


def _is_port(text: str) -> bool:
    is_number = text.isascii() and text.isdigit() and len(text) <= len(str(_MAX_PORT))
    return is_number and 0 < int(text) <= _MAX_PORT


def check_database(name: str) -> str:
    """Return `name`. Raises `InterfaceError` if members would refuse it."""
    if _ADDRESS.fullmatch(name):
        raise InterfaceError(
            f"{name!r} is an address, not the name of a database",
            hint="the address is the first argument, the name the second",
        )

    encoded = name.encode("utf-8", "ignore")
    bad = (
        not 1 <= len(encoded) <= MAX_NAME
        or encoded.decode() != name  # UTF-8 cannot encode lone surrogates
        or "\0" in name
        or name == ":memory:"
        or name.startswith("file:")
        or name.endswith(("-wal", "-journal"))
    )
    if bad:
        raise InterfaceError(
            f"{shown_url(name)[:60]!r} cannot be the name of a database",
            hint=MEMORY_HINT
            if name == ":memory:"
            else "use 1 to 255 UTF-8 bytes, no NUL, 'file:...', '*-wal' or '*-journal'",
        )
    return name
