"""Keeps Alembic from ending a transaction that env.py has begun after `context.configure()`.

Alembic leaves only an earlier one alone. It takes a later one for SQLAlchemy's autobegin, and
commits it, even if it was begun for a dry run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakSet

from sqlalchemy import event

from .. import internals

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy.engine import Connection

#: The watched connections whose last transaction was begun by a call of `begin()`.
_begun_explicitly: WeakSet[Connection] = WeakSet()


def watch(connection: Connection) -> None:
    """Note from now on how the connection's transactions begin."""
    event.listen(connection, "begin", _note_begin)


def _note_begin(connection: Connection) -> None:
    if internals.is_in_autobegin():
        _begun_explicitly.discard(connection)
    else:
        _begun_explicitly.add(connection)


def leave_to_caller(context: MigrationContext, connection: Connection) -> None:
    """If `begin()` or `begin_nested()` has begun the open transaction, tell Alembic so."""
    transaction = connection.get_transaction()
    if transaction is None or transaction is internals.own_transaction(context):
        return
    if connection in _begun_explicitly or connection.in_nested_transaction():
        internals.set_in_external_transaction(context)
