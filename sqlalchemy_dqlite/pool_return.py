"""Keeps a connection from returning to SQLAlchemy's pool with a transaction.

It would hold the write lock against all machines, and its next user would commit its rows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from sqlalchemy import engine

from dqlite_dbapi import Error
from dqlite_dbapi.util.escaping import get_logger

if TYPE_CHECKING:
    from sqlalchemy.pool import ConnectionPoolEntry, PoolResetState

_log = get_logger("sqlalchemy_dqlite.pool")


def needs_rollback(driver: Any) -> bool:
    """Whether a DB-API connection has a transaction, or the remains of a failed one."""
    executor = getattr(driver, "executor", None)
    return executor is not None and executor.transaction.needs_rollback


class Connection(engine.Connection):
    """SQLAlchemy's connection, which also rolls back if a listener for `commit` raises.

    SQLAlchemy then ends its transaction without calling the dialect, even in `rollback()`.
    """

    def _commit_impl(self) -> None:
        try:
            super()._commit_impl()
        except BaseException:
            if not (self.closed or self.invalidated) and needs_rollback(self.connection):
                with suppress(Error):  # the first error is the one to show
                    self.connection.rollback()
            raise


def complete_rollback(driver: Any, _entry: ConnectionPoolEntry, state: PoolResetState) -> None:
    """Roll back what SQLAlchemy wrongly considers rolled back: a listener for `reset`.

    That happens with `skip_autocommit_rollback`, for example.
    """
    if state.transaction_was_reset and state.asyncio_safe and needs_rollback(driver):
        driver.rollback()


def close_if_in_transaction(driver: Any, entry: ConnectionPoolEntry) -> None:
    """Close a connection whose transaction has outlasted the reset: a listener for `checkin`.

    Unlike a rollback, that does not wait for the member and cannot fail.
    """
    if needs_rollback(driver):
        _log.warning(
            "a connection was returned to the pool in a transaction, and is closed to roll that"
            " back; call commit() or rollback() first, or leave pool_reset_on_return at its default"
        )
        entry.invalidate()
