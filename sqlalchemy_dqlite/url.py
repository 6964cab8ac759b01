"""Turns a SQLAlchemy URL into arguments of the driver's `connect`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import ArgumentError

import dqlite_dbapi
from dqlite_dbapi.options import LIST_OPTIONS, check_url_name, check_url_option

if TYPE_CHECKING:
    from sqlalchemy.engine import URL

_LOGIN = ("user", "password", "password_file")


def connect_arguments(url: URL) -> dict[str, Any]:
    """Return keyword arguments for the driver's `connect`, with checked and typed options.

    Accepts `dqlite://user:password@h1:p/db?host=h2:p`, `dqlite:///db?dir=data` and
    `dqlite://[h1:p,h2:p]/db`. Every query item except `host` and `timezone` is an option of the
    driver. Raises `ArgumentError` for an unknown option, and for a bad value or address.
    """
    if "@" in (url.host or "")[1:].replace(",@", "") or (
        url.password and "@" in (url.database or "")
    ):
        # Other errors would quote the rest of the password.
        raise ArgumentError("in the URL: write an @ in the password or the database as %40")
    given: dict[str, Any] = dict(url.query)
    given.pop("timezone", None)
    addresses = _host_part(url)
    for item in _all(given.pop("host", ())):
        addresses.extend(part.strip() for part in item.split(",") if part.strip())
    for name, value in given.items():
        if name in LIST_OPTIONS:
            given[name] = ",".join(_all(value))
        elif not isinstance(value, str):
            raise ArgumentError(f"option {name} is given {len(value)} times in the URL")
    login = _take_login(url, given)
    name = (url.database or "").strip()
    database = name or given.pop("database", None)
    try:
        check_url_name(name)
        for option, value in given.items():
            check_url_option(option, value)
        parsed = dqlite_dbapi.parse_options(addresses or None, database, **given)
    except dqlite_dbapi.Error as error:
        raise ArgumentError(f"in the URL: {error}") from error
    # Keywords that only `sqlite3` needs, such as `check_same_thread`, are accepted and left out.
    options = {name: getattr(parsed, name) for name in given if hasattr(parsed, name)}
    if addresses:
        options["target"] = addresses
    if database:
        options["database"] = database
    return {**options, **login}


def _take_login(url: URL, given: dict[str, Any]) -> dict[str, Any]:
    """Return user and password, and remove them from the options in `given`.

    The driver checks them when it connects: `connect_args` or an event may add what is missing.
    """
    login = {name: given.pop(name) for name in _LOGIN if name in given}
    for name, value in (("user", url.username), ("password", url.password)):
        if value and name in login:
            raise ArgumentError(f"option {name} is given twice in the URL")
        if value:
            # SQLAlchemy allows an object whose text is the present password.
            login[name] = value if isinstance(value, str) else value.__str__
    return login


def timezone_option(url: URL) -> str | None:
    """Return the URL's `timezone`: `utc`, `naive` or None. Raises `ArgumentError` for others."""
    value = url.query.get("timezone")
    if value is None:
        return None
    if not isinstance(value, str) or value.lower() not in ("utc", "naive"):
        raise ArgumentError(f"in the URL: timezone must be utc or naive, not {value!r}")
    return value.lower()


def _host_part(url: URL) -> list[str]:
    """Addresses in the URL's host part: one host, an IPv6 literal or a bracketed list."""
    port = f":{url.port}" if url.port else ""
    addresses = []
    for host in map(str.strip, (url.host or "").split(",")):
        if host.startswith("[") or host.startswith("@"):
            addresses.append(host)
        elif host.count(":") > 1:
            addresses.append(f"[{host}]{port}")
        elif host:
            addresses.append(host if ":" in host else host + port)
    return addresses


def _all(value: str | tuple[str, ...]) -> tuple[str, ...]:
    return (value,) if isinstance(value, str) else tuple(value)
