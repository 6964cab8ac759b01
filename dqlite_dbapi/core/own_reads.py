"""Sends a query of the driver's own, which leaves the program's transaction as it was."""

from __future__ import annotations

from dqlite_dbapi.core.leader_session import LeaderSession
from dqlite_dbapi.core.rows import Reply, RowBuffer
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql.statement import Statement, lookup

_ROLLBACK = lookup("ROLLBACK")


def send_aside(executor: LeaderSession, query: Statement, _values: object) -> Flow[Reply]:
    """Make one attempt, and return all rows."""
    chunk = yield from executor.session.query(query.request)
    rows = list(chunk.rows)
    while chunk.more:
        chunk = yield from executor.session.next_chunk()
        rows += chunk.rows
    transaction = executor.transaction
    if transaction.repeatable or not transaction.is_open:
        if transaction.is_open:
            yield from _begin_again(executor)
        if executor.defers_keys:  # SQLite forgets that at the end of any transaction, even a read's
            yield from executor.session.call(executor.defer_request)
    return RowBuffer(chunk.names, rows, more=False)


def _begin_again(executor: LeaderSession) -> Flow[None]:
    """Give up the snapshot that a read has taken in a transaction which has done nothing else.

    With that snapshot, its first write would fail instead of waiting for another writer.
    """
    session, transaction = executor.session, executor.transaction
    try:
        for statement in (_ROLLBACK, *transaction.repeatable):
            yield from session.call(statement.request)
    except BaseException:
        session.drop()  # else the next write might be committed by itself
        raise
    transaction.begun_again()
