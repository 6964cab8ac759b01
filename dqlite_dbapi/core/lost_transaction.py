"""Handles statements for a transaction that the program counts on, but the server does not have.

Either the server has rolled it back, or the driver has skipped or ended it, as it wrote nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.core.transaction import Loss, TransactionState
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Kind, Statement, quoted
from dqlite_dbapi.sql.statement import lookup

#: `Executor.execute`
Execute = Callable[..., Flow[Reply]]


def ends_locally(executor: OutcomeTracker, statement: Statement, execute: Execute) -> Flow[bool]:
    """Handle `statement` locally if it ends a transaction that the server does not have.

    Raises an error if the transaction is lost, or belongs to a block that has to end it.
    """
    transaction = executor.transaction
    loss = transaction.loss
    if loss and (yield from _resolve_loss(executor, loss, statement, execute)):
        return True

    if statement.kind in (Kind.COMMIT, Kind.ROLLBACK):
        transaction.require_no_block(statement.verb)
    if statement.kind is Kind.COMMIT:
        transaction.require_no_lost_commit()

    is_rolled_back = statement.kind is Kind.ROLLBACK and not transaction.is_open
    if is_rolled_back or (statement.kind is Kind.COMMIT and transaction.is_assumed):
        transaction.ended()
        return True

    # The server has rolled back a lost transaction. The program must notice that first.
    yield from executor.check_lost_transaction()
    executor.require_transaction_usable()
    return False


def _resolve_loss(
    executor: OutcomeTracker, loss: Loss, statement: Statement, execute: Execute
) -> Flow[bool]:
    """Act on a `statement` that relies on a lost transaction, or gives it up.

    Returns True if the statement is done.
    """
    transaction = executor.transaction
    kind = statement.kind
    savepoints = loss.savepoints_up_to(statement)
    is_outermost = len(savepoints) == 1 and loss.begin is None

    if transaction.state is not TransactionState.LOST:  # the program was free to start over
        goes_back = savepoints and statement.target not in transaction.savepoints
        if kind in (Kind.COMMIT, Kind.ROLLBACK) or (goes_back and is_outermost):
            transaction.forget_loss()
            return False
        if not goes_back:
            return False
        yield from executor.send_rollback()  # of what it has written since
        transaction.refuse_work(loss)

    if transaction.blocks or transaction.is_committing or executor.supervisor is not None:
        return False
    if kind is Kind.BEGIN:
        transaction.start_over()

    undoes_all = kind is Kind.ROLLBACK_TO and 0 < len(savepoints) <= loss.empty_savepoints
    if undoes_all and not transaction.is_serializable and (is_outermost or loss.cause is not None):
        yield from _reopen(executor, loss, savepoints, execute)
        return True
    return False


def _reopen(
    executor: OutcomeTracker, loss: Loss, savepoints: Sequence[str], execute: Execute
) -> Flow[None]:
    """Begin a lost transaction again, with `savepoints`, before which it wrote nothing."""
    transaction = executor.transaction
    transaction.ended()
    try:
        if loss.begin is not None:
            yield from execute(loss.begin, ())
            transaction.reopened(loss)
        for name in savepoints:
            yield from execute(lookup(f"SAVEPOINT {quoted(name)}"), (), implicit=False)
    except BaseException:
        executor.session.drop()
        transaction.refuse_work(loss)
        raise
