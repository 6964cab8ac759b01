"""Runs the requests that the guard adds before and after a statement of the program."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.core.rollbacks import send_despite_cancel
from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.core.statement_call import Send
from dqlite_dbapi.core.transaction import BEGIN_BY_MODE, is_already_open
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.primitives import encode_text
from dqlite_dbapi.wire.requests import encode_sql

T = TypeVar("T")
Run = Callable[[], Flow[Reply]]

_ANY_READ = lookup("SELECT 1")
_BEGIN = BEGIN_BY_MODE["immediate"]


class Runner(OutcomeTracker, ABC):
    """What the guard needs of the executor, which is the subclass."""

    @abstractmethod
    def execute(
        self, statement: Statement, params: Sequence[object], *, implicit: bool = True,
        send: Send | None = None, begin: str = "",
    ) -> Flow[Reply]:  # fmt: skip
        """Run one statement. It connects, begins a transaction and retries where necessary."""


def ask(
    executor: Runner, request: Callable[[Session], Flow[T]], like: Statement = _ANY_READ
) -> Flow[T]:
    """Run requests with the reconnects and retries of a statement `like` them, but untraced."""
    results: list[T] = []

    def send(_statement: Statement, _values: Sequence[object]) -> Flow[Reply]:
        results.append((yield from request(executor.session)))
        return None

    yield from executor.execute(like, (), implicit=False, send=send)
    return results[-1]


def begin_with_lock(executor: Runner) -> Flow[None]:
    """Begin the implicit transaction of the next statement, and wait for the write lock."""

    def send_nothing(_statement: Statement, _values: Sequence[object]) -> Flow[Reply]:
        yield from ()
        return None

    yield from executor.execute(_ANY_READ, (), send=send_nothing, begin="immediate")


def send_sql(session: Session, sql: str) -> Flow[None]:
    """Run statements that return no rows, in one request."""
    yield from session.call(encode_sql(Request.EXEC_SQL, encode_text(sql), ()))


def take_write_lock(executor: Runner) -> Flow[None]:
    """Let the open transaction wait for the write lock, unless it may write to another schema."""

    def lock(session: Session) -> Flow[None]:
        try:
            yield from session.call(_BEGIN.request)
        except Error as error:
            if not is_already_open(error):
                raise

    if not executor.has_temp_schema:
        yield from ask(executor, lock, _BEGIN)
        executor.transaction.locked()


def then(executor: Runner, flow: Flow[Reply], clean_up: Callable[[], Flow[None]]) -> Flow[Reply]:
    """Run `flow`, and then `clean_up` also after an error."""
    try:
        reply = yield from flow
    except Exception as error:
        # Any other exception can have come between two steps, and the connection is dropped.
        is_users = executor.in_user_code
        if is_users or isinstance(error, Error):
            executor.in_user_code = False
            yield from clean_up()
            executor.in_user_code = is_users
        raise
    yield from clean_up()
    return reply


def restore(executor: Runner, statements: Iterable[Statement]) -> Flow[None]:
    """Undo what the guard has set in the session. If that fails, the session must end."""
    session = executor.session
    try:
        for statement in statements if session.is_connected else ():
            yield from send_despite_cancel(session, statement)
    except Error as error:
        session.drop()
        executor.transaction.lost(error)
        raise
