"""Makes each connection from SQLAlchemy's pool behave like a new one.

One with a transaction would hold the write lock against all machines, and its next user would
commit its rows.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from sqlalchemy import engine

from dqlite_dbapi import Error
from dqlite_dbapi.util.escaping import get_logger

from ..common.driver_calls import read_row, run_on
from .mode import allow_writes, choices_of, choose, state_of

if TYPE_CHECKING:
    from sqlalchemy.pool import ConnectionPoolEntry, PoolProxiedConnection, PoolResetState

    from ..common.typing_aliases import Driver

_LOGGER = "sqlalchemy_dqlite.pool"  # made at first use: `fileConfig` disables those that exist
_LOCKS_LOGGER = "sqlalchemy_dqlite.locks"
#: The head of a statement that changes the stored schema, without any values.
_DDL = re.compile(
    r"(?:\s|--[^\n]*\n|/\*(?:(?!\*/).)*\*/)*((?:CREATE|ALTER|DROP)\s+(?!TEMP)\w[^(']{0,80})",
    re.IGNORECASE | re.DOTALL,
)


def needs_rollback(driver: Driver | PoolProxiedConnection) -> bool:
    """Whether a DB-API connection has a transaction, or the remains of a failed one."""
    return driver.control.transaction.needs_rollback


def note_ddl(connection: engine.Connection, sql: str) -> None:
    """Remember a statement that has succeeded, if it is DDL. A migration reports its own losses."""
    if ddl := _DDL.match(sql):
        driver = cast("Driver", connection.connection.dbapi_connection)
        if driver.in_transaction and driver.control.supervisor is None:
            head = " ".join(ddl[1].split())
            state_of(driver.control).last_ddl = head, driver.control.transaction.serial


def roll_back(driver: Driver, rollback: Callable[[], None]) -> None:
    """Roll back. Warn if that undoes DDL, unless the program has called `rollback()`."""
    state = state_of(driver.control)
    (sql, serial), state.last_ddl = state.last_ddl or ("", 0), None
    warns = sql and serial == driver.control.transaction.serial
    # The text of a statement does not tell whether its table is temporary.
    version = _schema_version(driver) if warns and driver.control.has_temp_schema else None

    rollback()
    if warns and (version is None or version != _schema_version(driver)):
        get_logger(_LOGGER).warning(
            "a connection was closed without a commit, so its DDL is rolled back (%s); call"
            " commit() or use engine.begin(), or add autocommit=-1 to the URL to store DDL at"
            " once, as sqlite3 does",
            sql,
        )


def _schema_version(driver: Driver) -> object:
    with suppress(Error):
        return read_row(driver, "PRAGMA schema_version")
    return None


def complete_rollback(driver: Driver, _entry: ConnectionPoolEntry, state: PoolResetState) -> None:
    """Roll back what SQLAlchemy wrongly considers rolled back: a listener for `reset`.

    That happens with `skip_autocommit_rollback`, for example.
    """
    if state.transaction_was_reset and state.asyncio_safe and needs_rollback(driver):
        driver.rollback()


def check_in(driver: Driver | None, entry: ConnectionPoolEntry) -> None:
    """Make a returned connection like a new one, or close it: a listener for `checkin`.

    This sends nothing. SQLAlchemy 2.0 would lose a slot of the pool if a task was cancelled here.
    """
    if driver is None:
        return
    control = driver.control
    control.transaction.enclose(False)
    if control.transaction.needs_rollback:
        get_logger(_LOGGER).warning(
            "a connection was returned to the pool in a transaction, and is closed to roll that"
            " back; call commit() or rollback() first, or leave pool_reset_on_return at its default"
        )
        entry.invalidate()
    elif control.locks:
        get_logger(_LOCKS_LOGGER).warning(
            "a connection was returned with the locks %s, and is closed to release them",
            sorted(control.locks),
        )
        entry.invalidate()
    elif control.are_keys_left_off or (control.options.mode == "ro" and not control.is_read_only):
        entry.invalidate()  # the program has left a PRAGMA that contradicts the URL
    elif as_new := state_of(control).as_new:
        choose(control, as_new)


def note_new(driver: Driver, _entry: ConnectionPoolEntry) -> None:
    """Forget how another engine has set up what a `creator` returns: a listener for `connect`."""
    state_of(driver.control).as_new = None


def check_out(driver: Driver, _entry: ConnectionPoolEntry, pooled: Any) -> None:
    """Finish the reset of a connection, or note how a new one is: a listener for `checkout`."""
    pooled.control = driver.control  # which has the choices even after the pool has dropped it
    state = state_of(driver.control)
    if state.as_new is None:
        state.as_new = choices_of(driver.control)
    elif state.has_set_query_only:
        run_on(driver, allow_writes(driver.control))
