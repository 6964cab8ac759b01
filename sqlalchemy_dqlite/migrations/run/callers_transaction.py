"""Keeps Alembic from committing a transaction of env.py or its caller: it may be a dry run.

Alembic only respects a transaction begun before `context.configure()`. It takes a later one for
SQLAlchemy's autobegin, and commits it.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TYPE_CHECKING
from weakref import WeakSet

from sqlalchemy import event

from ...common import internals
from ...transactions.connection import Transaction, is_closing
from ..common.log import log
from .connection import DriverConnection

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext
    from sqlalchemy.engine import Connection, RootTransaction

    from ...transactions.active_migrations import ActiveRun

#: The transactions that Alembic would have ended, had they not been left to the caller.
_left_to_caller: WeakSet[RootTransaction] = WeakSet()
#: The transactions that are committed unless the program rolls them back.
_to_commit: WeakSet[RootTransaction] = WeakSet()
_BEGIN = re.compile(r"\s*BEGIN\b", re.IGNORECASE)


def watch(connection: Connection) -> None:
    """Note from now on if the program sends BEGIN itself, which is like a call of `begin()`."""
    event.listen(connection, "before_cursor_execute", _note_statement)


def _note_statement(connection: Connection, _: object, sql: str, *__: object) -> None:
    # A listener for `begin` sends its BEGIN before the connection has a transaction.
    if _BEGIN.match(sql) and isinstance(transaction := connection.get_transaction(), Transaction):
        transaction.has_begin_statement = True


def leave_to_caller(context: MigrationContext, connection: Connection) -> bool:
    """If the open transaction was begun on purpose after `configure()`, tell Alembic so."""
    transaction = connection.get_transaction()
    if transaction is None or transaction is internals.own_transaction(context):
        return False
    is_explicit = isinstance(transaction, Transaction) and (
        transaction.has_begin_statement or not transaction.is_autobegun
    )
    is_callers = is_explicit or connection.in_nested_transaction()
    if not is_callers or internals.is_in_external_transaction(context):
        return False

    internals.set_in_external_transaction(context)
    _left_to_caller.add(transaction)
    return True


def is_begun_after_configure(connection: Connection) -> bool:
    """Whether `leave_to_caller` has kept Alembic from ending the open transaction."""
    return connection.get_transaction() in _left_to_caller


@contextmanager
def committing_on_close(connection: Connection) -> Iterator[None]:
    """Replace `context.begin_transaction()` in a transaction that was left to the caller.

    Alembic would commit at the end of the block, and an env.py may rely on that. So the commit
    still comes if the connection is closed with neither a commit nor a rollback, nor an error.
    """
    transaction = connection.get_transaction()
    yield
    if transaction is not None and transaction.is_active:
        commit_on_close(connection)


def commit_on_close(connection: Connection) -> None:
    """Commit the open transaction if the connection is closed in it, and without an error."""
    transaction = connection.get_transaction()
    outer_error = sys.exc_info()[1]

    def on_rollback(_: Connection) -> None:
        if is_closing(connection) and sys.exc_info()[1] is outer_error:
            commit_if_deferred(connection)

    if transaction is not None and not connection.in_nested_transaction():
        _to_commit.add(transaction)
        event.listen(connection, "rollback", on_rollback, once=True)


def commit_if_deferred(connection: Connection) -> bool:
    """Perform the commit that `commit_on_close` has deferred. Return False if there is none."""
    driver = DriverConnection(connection)
    transaction = connection.get_transaction()
    if transaction is None or transaction not in _to_commit:
        return False
    if not (driver.is_usable and driver.raw.in_transaction):
        return False

    _to_commit.discard(transaction)  # what the program writes later needs its own commit
    log.info("env.py has not ended the migration's transaction, so it is committed")
    connection.connection.commit()
    return True


@contextmanager
def block(
    run: ActiveRun, autocommit: AbstractContextManager[None], needs_commit: Callable[[str], bool]
) -> Iterator[None]:
    """Run an `autocommit_block()` in the caller's transaction, until it needs `autocommit`.

    It never commits after `trial = connection.begin()`, the manual's dry run.
    """
    connection = run.connection
    is_dry_run = is_begun_after_configure(connection) and not internals.is_in_with(connection)

    def commit() -> None:
        if run.commit_for_block is not None:
            run.commit_for_block = None
            log.warning("autocommit_block() has to commit the transaction of env.py or its caller")
            stack.enter_context(autocommit)

    def on_statement(_: object, __: object, sql: str, *___: object) -> None:
        if run.commit_for_block is not None and needs_commit(sql):
            commit()

    with ExitStack() as stack:
        run.commit_for_block = None if is_dry_run else commit
        event.listen(connection, "before_cursor_execute", on_statement)
        try:
            yield
        finally:
            event.remove(connection, "before_cursor_execute", on_statement)
            if is_dry_run or run.commit_for_block is not None:
                log.info(
                    "autocommit_block() has committed nothing: its statements are part of the"
                    " transaction that env.py or its caller has begun. To let other writers in"
                    " between them, give Alembic a connection that is in no transaction"
                )
            run.commit_for_block = None
