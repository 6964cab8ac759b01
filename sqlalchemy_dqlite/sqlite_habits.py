"""What the dialects named `sqlite` do for programs that were written for SQLite."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dqlite_dbapi.options import Options
from dqlite_dbapi.util.escaping import get_logger

from .base import DqliteDialectBase, driver_connection, read_row

if TYPE_CHECKING:
    from sqlalchemy.engine import URL
    from sqlalchemy.engine.interfaces import ConnectArgsType

_log = get_logger("sqlalchemy_dqlite.foreign_keys")
_HAS_KEYS = (
    "SELECT (SELECT foreign_keys FROM pragma_foreign_keys), EXISTS (SELECT 1 FROM sqlite_master"
    " WHERE type = 'table' AND sql LIKE '% REFERENCES %')"
)


class SqliteHabits(DqliteDialectBase):
    """Gives `connect_args` their meaning in `sqlite3`, and warns of foreign keys that are off.

    Many programs switch foreign keys on in an event, but only if the connection is one of
    `sqlite3`. Here it is none, so nobody would notice that the keys are off.
    """

    supports_statement_cache = True
    _url_timeout: object = None
    _watches_keys = False  # whether to look for foreign keys that are off
    _has_looked = False  # whether the tables that were there before are known

    def create_connect_args(self, url: URL) -> ConnectArgsType:
        """Turn a URL into the driver's options; see `connect_arguments`."""
        positional, options = super().create_connect_args(url)
        self._url_timeout = options.get("timeout")
        self._watches_keys = "foreign_keys" not in url.query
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

    def do_begin(self, dbapi_connection: Any) -> None:
        """Begin a transaction. Before the first one, look for foreign keys that are off."""
        driver = driver_connection(dbapi_connection)
        if self._watches_keys and not self._has_looked and not driver.in_transaction:
            self._has_looked = True  # events of the program have run by now
            self._look_for_keys(driver)
        super().do_begin(dbapi_connection)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement. After a table with foreign keys was made, look whether they are on."""
        super().do_execute(cursor, statement, parameters, context)
        if self._watches_keys and context and statement.lstrip()[:6].upper() == "CREATE":
            self._look_for_keys(driver_connection(context.root_connection.connection))

    def _look_for_keys(self, driver: Any) -> None:
        is_on, has_some = read_row(driver, _HAS_KEYS)
        self._watches_keys = not (is_on or has_some)
        if has_some and not is_on:
            _log.warning(
                "foreign keys are off, and the database has some: add foreign_keys=true to the URL"
                " to enforce them, or foreign_keys=false to say that they stay off"
            )
