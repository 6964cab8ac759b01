"""What the dialects named `sqlite` do for programs that were written for SQLite."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dqlite_dbapi.options import Options

from .base import DqliteDialectBase

if TYPE_CHECKING:
    from sqlalchemy.engine import URL
    from sqlalchemy.engine.interfaces import ConnectArgsType


class SqliteHabits(DqliteDialectBase):
    """Gives `connect_args` their meaning in `sqlite3`."""

    supports_statement_cache = True
    _url_timeout: object = None

    def create_connect_args(self, url: URL) -> ConnectArgsType:
        """Turn a URL into the driver's options; see `connect_arguments`."""
        positional, options = super().create_connect_args(url)
        self._url_timeout = options.get("timeout")
        return positional, options

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Open a connection. `timeout` in `connect_args` is the wait for another writer.

        In a URL it limits a whole call, as for the driver. That limit is never below the wait.
        """
        wait = options.get("timeout")
        if wait is not None and wait is not self._url_timeout:
            limit = self._url_timeout or Options.timeout
            # The member may wait for half of a call.
            options["timeout"] = max(float(limit), 2 * float(wait))  # type: ignore[arg-type]
            options.setdefault("busy_timeout", wait)
        return super().connect(*arguments, **options)
