"""Turns a SQLAlchemy URL into arguments of the driver's `connect`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import ArgumentError

from dqlite_dbapi import Error, parse_options
from dqlite_dbapi.options.declaration import DECLARED
from dqlite_dbapi.options.parser import with_default_url
from dqlite_dbapi.options.url import Target, UrlParts, check_url_name, interpret

if TYPE_CHECKING:
    from sqlalchemy.engine import URL

#: The driver checks these when it connects: `connect_args` or an event may add what is missing.
_LOGIN = ("user", "password", "password_file")
_QUERY = re.compile(rf"\?(.*&)?({'|'.join(['host', 'database', *DECLARED])})=")


def read_url(url: URL) -> tuple[dict[str, Any], Target]:
    """Return checked keywords for the driver's `connect`, and a target with the dialect's options.

    Raises `ArgumentError` for an unknown option, and for a bad value or address.
    """
    try:
        target = interpret(_parts(url), for_engine=True)
        addresses, database, explicit, *_ = target
        completed = with_default_url(target, {})
        login = {name: explicit.pop(name) for name in _LOGIN if name in explicit}
        if "target" in explicit:  # it would be taken for the first argument
            raise ArgumentError("in the URL: unknown option 'target'; name members with host=")
        parsed = parse_options(addresses or None, database, **explicit)
    except Error as error:
        raise ArgumentError(f"in the URL: {error}") from error

    # Keywords that only `sqlite3` needs, such as `check_same_thread`, are accepted and left out.
    options = {name: getattr(parsed, name) for name in explicit if name in parsed.given}
    if parsed.foreign_keys is not None:  # also from $DQLITE_URL: it replaces the dialect's default
        options["foreign_keys"] = parsed.foreign_keys
    if addresses:
        options["target"] = addresses
    if database:
        options["database"] = database
    return {**options, **login}, completed


def _parts(url: URL) -> UrlParts:
    hosts = url.host or ""
    path = (url.database or "").strip()
    if "@" in hosts[1:].replace(",@", "") or (url.password and "@" in path):
        # Other errors would quote the rest of the password.
        raise ArgumentError("in the URL: write an @ in the password or the database as %40")
    # SQLAlchemy takes all before an @ for the login, even in `h1:9001/db?user=ann@example`.
    if any(isinstance(each, str) and _QUERY.search(each) for each in (url.username, url.password)):
        raise ArgumentError("in the URL: write an @ in the value of an option as %40")
    check_url_name(path)

    password: object = url.password
    if password and not isinstance(password, str):
        password = password.__str__  # an object whose text is the present password
    query = url.normalized_query
    return UrlParts(url.drivername, url.username, password, hosts, url.port, path, query)
