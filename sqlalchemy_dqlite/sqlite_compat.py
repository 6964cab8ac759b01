"""What the dialects named `sqlite` do for programs that were written for SQLite."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dqlite_dbapi.options import Options

from . import internals
from .base import DqliteDialectBase, driver_connection

if TYPE_CHECKING:
    from sqlalchemy.engine import URL
    from sqlalchemy.engine.interfaces import ConnectArgsType


class _UrlTimeout(float):
    """The `timeout` of a URL, which SQLAlchemy merges with `connect_args`."""


class SqliteHabits(DqliteDialectBase):
    """Gives `connect_args` and the rollback of a revision their meaning in `sqlite3`."""

    supports_statement_cache = True
    _url_timeout: float | None = None

    def create_connect_args(self, url: URL) -> ConnectArgsType:
        """Turn a URL into the driver's options; see `read_url`."""
        positional, options = super().create_connect_args(url)
        if "timeout" in options:
            self._url_timeout = options["timeout"] = _UrlTimeout(options["timeout"])
        return positional, options

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """Open a connection. `timeout` in `connect_args` is the wait for another writer.

        In a URL it limits a whole call, as for the driver. That limit is never below the wait.
        """
        wait = options.get("timeout")
        if wait is None or isinstance(wait, _UrlTimeout):
            return super().connect(*arguments, **options)
        # The member may wait for half of a call.
        options["timeout"] = max(self._url_timeout or Options.timeout, 2 * float(wait))
        options.setdefault("busy_timeout", wait)
        connection = super().connect(*arguments, **options)
        connection.executor.is_timeout_given = self._url_timeout is not None
        return connection

    def do_rollback(self, dbapi_connection: Any) -> None:
        """Roll back. In a revision, keep the work that SQLite would have committed by now."""
        driver = driver_connection(dbapi_connection)
        supervisor = driver.executor.supervisor
        if supervisor is not None and supervisor.limits_rollback and not internals.is_in_close():
            driver.execute("ROLLBACK").close()  # unlike `rollback()`, this passes the supervisor
        else:
            super().do_rollback(dbapi_connection)
