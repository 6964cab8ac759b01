"""Keeps the savepoints that precede a transaction's first write in the client.

At READ COMMITTED the member has no transaction until then, so such a savepoint stands for its
start. It is never sent: a release does nothing, and a return to it is a ROLLBACK. So it takes
neither the write lock nor a snapshot.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from .mode import state_of

if TYPE_CHECKING:
    from sqlalchemy import Connection

    from dqlite_dbapi.core.control import Control


def keep(connection: Connection, name: str) -> bool:
    """Note a new savepoint, and return True, if it need not be sent."""
    control: Control = connection.connection.control
    policy, transaction = control.policy, control.transaction
    if transaction.needs_rollback or transaction.loss or control.defers_keys or control.supervisor:
        return False
    if not policy.kinds or policy.reads_begin:
        return False
    transaction.savepoint_kept(name)
    return True


def release(connection: Connection, name: str) -> bool:
    """Forget a savepoint, and return True, if it was not sent."""
    transaction = connection.connection.control.transaction
    if transaction.kept_savepoint_ended(name) is None or name in transaction.savepoints:
        return False
    return transaction.loss is None  # else the driver has to report that


def roll_back_to(connection: Connection, name: str) -> bool:
    """Roll back, and return True, if a savepoint is kept and no commit has followed it."""
    control: Control = connection.connection.control
    transaction = control.transaction
    if transaction.kept_savepoint_ended(name) != transaction.commits_sent:
        return False
    if transaction.needs_rollback or transaction.loss:
        state_of(control).of_statement = None
        connection.exec_driver_sql("ROLLBACK").close()  # unlike `rollback()`, this keeps results
    return True


def show_to_migration(connection: Connection) -> None:
    """Send the kept savepoints: a migration commits, unless the driver has a savepoint."""
    transaction = connection.connection.control.transaction
    if not transaction.savepoints:
        for name in list(transaction.kept_savepoints):
            connection.exec_driver_sql(f"SAVEPOINT {name}").close()
