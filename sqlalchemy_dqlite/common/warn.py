"""Logs one-time warnings about settings that SQLite accepts but ignores."""

from __future__ import annotations

from collections.abc import Hashable, MutableMapping
from weakref import WeakKeyDictionary

from sqlalchemy.engine import Dialect

from dqlite_dbapi.util import log_once

_logged: MutableMapping[Dialect, set[Hashable]] = WeakKeyDictionary()


def warn_once(
    dialect: Dialect,
    message: str,
    *,
    topic: str = "schema",
    key: str | None = None,
    covers: str = "",
) -> None:
    """Log a warning to `sqlalchemy_dqlite.TOPIC`, once for each engine and `key` or message.

    `covers`: the key of another warning, which this one makes needless.
    """
    logged = _logged.setdefault(dialect, set())
    log_once.warn_once(f"sqlalchemy_dqlite.{topic}", "%s", message, key=key or message, seen=logged)
    logged.add(covers)
