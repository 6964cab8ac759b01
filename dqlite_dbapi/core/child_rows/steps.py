"""Runs the requests that the guard adds before and after a statement of the program.

They are part of one attempt to send that statement. So the executor waits, reconnects and retries
after their errors as it does after the statement's own.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.core.rollbacks import send_despite_cancel
from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.core.transaction import BEGIN_BY_MODE, is_already_open
from dqlite_dbapi.errors import SQLITE_ERROR, Error
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.sql.tokenizer import quoted
from dqlite_dbapi.sql.writes import Target
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.primitives import encode_text
from dqlite_dbapi.wire.requests import encode_sql

Run = Callable[[], Flow[Reply]]

_COMMIT = lookup("COMMIT")
_ROLLBACK = lookup("ROLLBACK")


def send_sql(session: Session, sql: str) -> Flow[None]:
    """Run statements that return no rows, in one request."""
    yield from session.call(_request(sql))


def _request(sql: str) -> bytes:
    return encode_sql(Request.EXEC_SQL, encode_text(sql), ())


def take_write_lock(executor: OutcomeTracker) -> Flow[None]:
    """Let the program's transaction, if it has one, wait for the write lock and keep it."""
    transaction = executor.transaction
    if transaction.is_open and not transaction.has_write_lock:
        try:
            yield from executor.session.call(BEGIN_BY_MODE["immediate"].request)
        except Error as error:
            if not is_already_open(error):
                raise
        transaction.locked()


def lock_like(executor: OutcomeTracker, statement: Statement, target: Target) -> Flow[None]:
    """Take the lock that a write to `target` needs: after a read, that write could not wait."""
    is_concurrent = executor.transaction.is_concurrent and target.verb != "DROP"
    if not (is_concurrent or executor.has_temp_schema) or "changes" in statement.last_write_calls:
        yield from take_write_lock(executor)
        return

    # This locks only the table's own schema, and leaves a transaction concurrent.
    table = ".".join(map(quoted, filter(None, (target.schema, target.table))))
    try:
        yield from send_sql(executor.session, f"DELETE FROM {table} WHERE 0")  # noqa: S608
    except Error as error:
        if error.code != SQLITE_ERROR:  # else there is no such table, or it is a view
            raise


def in_transaction(executor: OutcomeTracker, run: Run) -> Flow[Reply]:
    """Return what `run` does in the program's transaction, or else in one that is committed."""
    transaction = executor.transaction
    if transaction.is_open:
        return (yield from run())

    session = executor.session
    changes = executor.changes
    begin = BEGIN_BY_MODE["deferred" if executor.has_temp_schema else "immediate"]

    def run_and_commit() -> Flow[Reply]:
        transaction.is_committing = False
        try:
            yield from session.call(begin.request)
            reply = yield from run()
        except Error as error:
            executor.uncommitted = None if transaction.is_committing else error
            raise
        if not transaction.is_committing:  # else `run` has left the transaction, and committed
            yield from executor.exchange_commit(Session.call, session, _COMMIT.request)
        return reply

    def undo() -> Flow[None]:
        executor.changes = changes
        yield from _roll_back(session)

    return (yield from _or_else(executor, run_and_commit(), undo))


def _roll_back(session: Session) -> Flow[None]:
    """End the guard's own transaction, if the member still has it."""
    try:
        yield from send_despite_cancel(session, _ROLLBACK.request)
    except Error as error:
        if error.code != SQLITE_ERROR:
            session.drop()


def _or_else(
    executor: OutcomeTracker, flow: Flow[Reply], clean_up: Callable[[], Flow[None]]
) -> Flow[Reply]:
    """Run `flow`, and `clean_up` if it fails."""
    try:
        return (yield from flow)
    except Exception as error:
        if isinstance(error, Error) and error.is_disconnect:
            executor.session.drop()
        # Any other exception can have come between two steps, and the connection is dropped.
        is_users = executor.in_user_code
        if is_users or isinstance(error, Error):
            executor.in_user_code = False
            yield from clean_up()
            executor.in_user_code = is_users
        raise


def between(executor: OutcomeTracker, before: str, run: Run, after: str) -> Flow[Reply]:
    """Return what `run` does. The SQL `after` undoes what `before` has set in the session."""

    def prepare_and_run() -> Flow[Reply]:
        yield from send_sql(executor.session, before)
        return (yield from run())

    restore = partial(_restore, executor, after)
    reply = yield from _or_else(executor, prepare_and_run(), restore)
    yield from restore()
    return reply


def _restore(executor: OutcomeTracker, sql: str) -> Flow[None]:
    """Run `sql`, or else end the session, which no other statement may use as it is."""
    session = executor.session
    if not session.is_connected:
        return
    try:
        yield from send_despite_cancel(session, _request(sql))
    except Error as error:
        session.drop()
        if not error.is_disconnect:
            executor.transaction.lost(error)
        raise
