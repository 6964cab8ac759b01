"""Logs one-time warnings about settings that SQLite accepts but ignores."""

from __future__ import annotations

from collections.abc import MutableMapping
from weakref import WeakKeyDictionary

from sqlalchemy.engine import Dialect

from dqlite_dbapi.util.escaping import get_logger

_logged: MutableMapping[Dialect, set[str]] = WeakKeyDictionary()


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
    if (key or message) not in logged:
        logged.update((key or message, covers))
        # Not made at import: the `fileConfig` of Alembic's env.py disables the loggers that exist.
        get_logger(f"sqlalchemy_dqlite.{topic}").warning("%s", message)
