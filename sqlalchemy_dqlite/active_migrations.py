"""The runs of migrations that this thread or task is in, for the other connections of a revision.

A run is one transaction, so these need its help: see `migration_run.second_connections`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from inspect import isawaitable
from threading import get_ident
from typing import TYPE_CHECKING, Any

from dqlite_dbapi import OperationalError, ProgrammingError
from dqlite_dbapi.core.statement_hooks import Steps, run_steps
from dqlite_dbapi.sql import Kind, classify

from . import internals

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection

    from .migration_run.second_connections import SecondConnections

_ANSWERED = "the migration's connection ran this query: create TEMP tables on op.get_bind()"
_runs: ContextVar[tuple[OpenRun, ...]] = ContextVar("dqlite_runs", default=())
_of_all_threads: list[OpenRun] = []


@dataclass(eq=False)
class OpenRun:
    """A run of migrations that has not ended."""

    connection: Connection
    driver: Any  #: the driver's connection
    version_table: str
    is_in_callers_transaction: bool  #: whether env.py or its caller is going to end the transaction
    second_connections: SecondConnections
    thread: int = field(default_factory=get_ident)
    #: Makes the commit that an `autocommit_block()` has put off, in the caller's transaction.
    commit_for_block: Callable[[], None] | None = None

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Let `run_on_database_of` find this run, in the block."""
        token = _runs.set((*_runs.get(), self))
        _of_all_threads.append(self)
        try:
            yield
        finally:
            _of_all_threads.remove(self)  # a task that a revision has started keeps its context
            _runs.reset(token)

    def answer(self, context: Any, sql: str, parameters: Any) -> None:
        """Run another connection's query in this run's transaction, and give it the rows."""
        if not classify(sql).is_read:
            return  # it creates what exists
        with closing(self.connection.connection.cursor()) as cursor:
            try:
                cursor.execute(sql, parameters)
            except OperationalError as error:
                if error.message.startswith("no such table"):
                    error.hint = _ANSWERED
                raise
            internals.set_rows(context, cursor)


def run_on_database_of(driver: Any) -> OpenRun | None:
    """Return the innermost run on the database of a connection of the driver, if there is one."""
    for run in reversed(_runs.get()):
        if run in _of_all_threads and _database(run.driver) == _database(driver):
            return run
    return None


def _database(driver: Any) -> tuple[str, str]:
    """The leader and the name. URLs may differ for one database, or be empty with `creator`."""
    return driver.executor.session.address, driver.options.database


def note_second_connection(
    driver: Any, sql: str | None = None, *, locks: bool = False
) -> OpenRun | None:
    """Prepare the run on a connection's database, if any, for its `sql` or for unknown statements.

    `locks`: `sql` takes the write lock even if it only reads. Returns the run if that has to
    `answer` the query.
    """
    # That may be the application at its usual work, so it must neither commit nor fail the run.
    for each in tuple(_of_all_threads):
        is_other = each.thread != get_ident() and driver.executor.supervisor is None
        if sql and is_other and _database(each.driver) == _database(driver):
            each.second_connections.warn(sql, "a connection in another thread")
    run = run_on_database_of(driver)
    if run is None or run.driver.executor is driver.executor:
        return None
    was_open = run.driver.in_transaction
    if run.commit_for_block is not None:
        run.commit_for_block()
    if run.thread != get_ident():
        return None
    with suppress(ProgrammingError):  # the statement itself is going to raise it
        if not run.second_connections.admit(sql, locks or Kind.READ in driver.executor.implied):
            return run
    if was_open and not run.driver.in_transaction:
        outcome = run_steps(getattr(driver, "driver_connection", driver), _reload_schema())
        if isawaitable(outcome):
            internals.await_(outcome)
    return None


def _reload_schema() -> Steps[None]:
    """SQLite counts the values of an INSERT against the schema that it has last read."""
    yield "SELECT 1 FROM sqlite_master LIMIT 1"


def note_raw_connection(driver: Any, *_: object) -> None:
    """Prepare for `raw_connection()`, which bypasses the dialect: a listener for `checkout`."""
    if _runs.get() and not internals.is_in_connect():
        note_second_connection(driver)
