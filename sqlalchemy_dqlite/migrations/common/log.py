"""The migration logger. It is a child of Alembic's, so that alembic.ini configures it."""

from __future__ import annotations

import logging

from dqlite_dbapi.util.escaping import get_logger


class _LastResort(logging.NullHandler):
    """Prints warnings if logging is not configured, which Alembic's `NullHandler` prevents."""

    def handle(self, record: logging.LogRecord) -> bool:
        logger: logging.Logger | None = log
        while logger is not None:
            has_handler = any(not isinstance(h, logging.NullHandler) for h in logger.handlers)
            if has_handler or not logger.propagate:
                return False
            logger = logger.parent
        return bool(logging.lastResort and logging.lastResort.handle(record))


log = get_logger("alembic.runtime.migration.dqlite")
log.addHandler(_LastResort(logging.WARNING))
