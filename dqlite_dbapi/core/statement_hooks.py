"""Lets a supervisor act before and after each statement of a connection.

Only the executor sees every commit: `commit()`, a COMMIT or RELEASE statement, a script, a
change of `autocommit`. A migration run has to act at each of these. Its supervisor is written
as generators, so that one implementation serves blocking and asyncio connections.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from dqlite_dbapi.core.rows import Reply
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.commits import LargeCommit
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.sql import Kind, Statement
from dqlite_dbapi.sql.statement import lookup

if TYPE_CHECKING:
    from dqlite_dbapi.core.executor import Executor

#: What a supervisor yields: a statement, alone or with its parameters, for which it gets the rows;
#: seconds to sleep; a flow of the executor; or `PROCEED`. Errors are raised at the `yield`.
Step = str | tuple[str, Sequence[object]] | float | Flow[Any] | None
type Steps[T] = Generator[Step, Any, T]
#: Runs the program's statement.
PROCEED = None


class Supervisor(Protocol):
    """The hooks that `Executor.supervisor` must implement."""

    #: Seconds to wait for the answer to a statement; None: the connection's `timeout`.
    statement_timeout: float | None

    def on_progress(self, commit: LargeCommit) -> None:
        """Receive the progress of a large COMMIT, once a second."""

    def around(self, statement: Statement, *, begins: bool) -> Steps[None]:
        """Yield `PROCEED` to run the program's `statement`, and other steps before and after it.

        `begins`: the driver would begin a transaction for it. That is left to the supervisor.
        """

    def after_end(self) -> Steps[None]:
        """Act after a call of `commit()` or `rollback()`, also if no transaction was open."""


def run_steps[T](connection: Any, steps: Steps[T]) -> Any:
    """Run `steps` on a connection, and return their result; with asyncio, an awaitable of it."""
    return connection._run(supervised(connection.executor, steps))


def supervised[T](
    executor: Executor, steps: Steps[T], proceed: Callable[[], Flow[None]] | None = None
) -> Flow[T]:
    """Run `steps`, whose own statements are not supervised. `proceed` runs the program's."""
    resume: Callable[[Any], Step] = steps.send
    answer: object = None
    was_inside, executor.is_in_supervisor = executor.is_in_supervisor, True
    try:
        while True:
            try:
                step = executor.call_user_code(resume, answer)
            except StopIteration as end:
                executor.in_user_code = False
                result: T = end.value
                break

            try:
                answer = yield from _perform(executor, step, proceed)
                resume = steps.send
            except Exception as error:
                # Any other exception can have come in the middle of an exchange.
                if not (isinstance(error, Error) or executor.in_user_code):
                    raise
                answer = error
                resume = steps.throw
    finally:
        executor.is_in_supervisor = was_inside

    if executor.supervisor is None and executor.session.is_connected:
        yield from executor.limit_exchange(None)
    return result


def supervised_statement(
    executor: Executor, statement: Statement, execute: Callable[[], Flow[Reply]], *, begins: bool
) -> Flow[Reply]:
    """Let the supervisor decide when `execute` runs the program's `statement`, if at all."""
    reply: Reply = None

    def proceed() -> Flow[None]:
        nonlocal reply
        reply = yield from execute()

    assert executor.supervisor is not None  # noqa: S101 - the executor has checked it
    yield from supervised(executor, executor.supervisor.around(statement, begins=begins), proceed)
    return reply


def _perform(executor: Executor, step: Step, proceed: Callable[[], Flow[None]] | None) -> Flow[Any]:
    """Run one step, and return the rows of a statement."""
    if isinstance(step, float):
        yield Sleep(step)
        return None
    if isinstance(step, Generator):
        return (yield from step)

    sql, params = step if isinstance(step, tuple) else (step, ())
    statement = None if sql is None else lookup(sql)
    if statement is not None and statement.kind is Kind.ROLLBACK:
        return (yield from executor.rollback())  # which never fails, and never reconnects

    if executor.session.is_connected:
        supervisor = executor.supervisor
        yield from executor.limit_exchange(supervisor.statement_timeout if supervisor else None)
    if statement is None:
        return (yield from proceed()) if proceed else None
    return (yield from executor.query_all(statement, params))
