"""Listeners that keep a connection from returning to SQLAlchemy's pool with a transaction.

It would hold the write lock against all machines, and its next user would commit its rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dqlite_dbapi.util.escaping import get_logger

if TYPE_CHECKING:
    from sqlalchemy.pool import ConnectionPoolEntry, PoolResetState

_log = get_logger("sqlalchemy_dqlite.pool")


def needs_rollback(driver: Any) -> bool:
    """Whether a DB-API connection has a transaction, or the remains of a failed one."""
    executor = getattr(driver, "executor", None)
    return executor is not None and executor.transaction.needs_rollback


def complete_rollback(driver: Any, _entry: ConnectionPoolEntry, state: PoolResetState) -> None:
    """Roll back what SQLAlchemy wrongly considers rolled back: a listener for `reset`.

    That happens after a listener for `commit` has raised, and with `skip_autocommit_rollback`.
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
