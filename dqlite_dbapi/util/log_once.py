"""Logs a warning once, however many connections or statements run into its cause."""

from __future__ import annotations

from collections.abc import Hashable

from dqlite_dbapi.util.escaping import get_logger

MAX_KEYS = 1024  #: with more different warnings, earlier ones may be logged again

_seen_in_process: set[Hashable] = set()


def warn_once(
    logger: str,
    message: str,
    *args: Hashable,
    key: Hashable = None,
    seen: set[Hashable] = _seen_in_process,
) -> None:
    """Log `message % args` as a warning, unless it has been logged before.

    Args:
        logger: The logger's name. The logger is not created until it is needed, since the
            `fileConfig` of Alembic's env.py disables those that exist.
        message: A format string, as for `logging`.
        *args: Its values.
        key: Warnings with equal keys count as one. By default, `message` and `args` are the key.
        seen: The keys that have been logged. Pass a set to warn once for its owner, such as an
            engine, rather than once in the process.
    """
    if key is None:
        key = (message, args)
    if key not in seen:
        if len(seen) >= MAX_KEYS:
            seen.clear()
        seen.add(key)
        get_logger(logger).warning(message, *args, stacklevel=2)
