"""Hints for users who name a database as if it were a SQLite file."""

from __future__ import annotations

import os
import re

from dqlite_dbapi.options.declaration import Options
from dqlite_dbapi.options.names import DEFAULT_PORT, DIR_HINT

_FILE_AS_HOST = re.compile(rf"(.*\.(db3?|sqlite3?)|\.+):{DEFAULT_PORT}", re.IGNORECASE)
_MIN_PAGE_SIZE = 512


def unreachable_hint(options: Options) -> str | None:
    """Return advice for when no member answers, if the program may have meant no host at all."""
    if options.addresses and "addresses" not in options.given:
        return f"no host was given: {DIR_HINT}; for a cluster, dqlite://host:port/app"
    if len(options.addresses) == 1 and (match := _FILE_AS_HOST.fullmatch(options.addresses[0])):
        return f"{match[1]!r} is read as a host, not as a file: {DIR_HINT}"
    return None


def sqlite_file(options: Options) -> str | None:
    """Return the path of a SQLite file that has the database's name and is in `dir`, if any.

    None with the option `create`, by which a program says whether it expects a new database. The
    file's size decides: opening and closing it would drop the locks that this process has on it.
    """
    if options.dir is None or "create" in options.given:
        return None
    path = os.path.join(options.dir, options.database)
    try:
        size = os.path.getsize(path) if os.path.isfile(path) else 0
    except OSError:
        return None
    return path if size and size % _MIN_PAGE_SIZE == 0 else None
