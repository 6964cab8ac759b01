"""Tracks the migration runs of this thread or task, so that other connections can find them.

They cannot see a run's uncommitted changes: see `migrations.run.second_connections`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import get_ident
from typing import TYPE_CHECKING, Protocol

from dqlite_dbapi import OperationalError, ProgrammingError
from dqlite_dbapi.core.control import Control, Parameters, Steps
from dqlite_dbapi.sql import Kind, Statement, classify, quoted

from ..common import internals
from ..common.driver_calls import run_on

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection

    from ..common.typing_aliases import Context, RawDriver

_TEMP_TABLE_HINT = "the migration's connection ran this query: create TEMP tables on op.get_bind()"
_runs: ContextVar[tuple[ActiveRun, ...]] = ContextVar("dqlite_runs", default=())
_all_runs: list[ActiveRun] = []


class SecondConnections(Protocol):
    """What a run does about the statements of its revisions' other connections."""

    def admit(self, statement: Statement, *, locks: bool, is_alike: bool) -> bool:
        """Prepare for a statement. Return False if the run has to answer it."""

    def admit_raw(self, statement: Statement, *, locks: bool) -> None:
        """Prepare for a statement of a `raw_connection()`."""

    def note_busy(self) -> None:
        """Record that a statement has failed for the write lock."""

    def commit_schema(self) -> None:
        """Commit if the run may, and has DDL that a query has missed."""

    def warn(self, sql: str, who: str = ...) -> None:
        """Log if a statement misses changes of the run."""


@dataclass(eq=False)
class ActiveRun:
    """A migration run in progress."""

    connection: Connection
    driver: RawDriver  #: the driver's connection
    version_table: str
    is_in_callers_transaction: bool  #: whether env.py or its caller is going to end the transaction
    second_connections: SecondConnections
    thread: int = field(default_factory=get_ident)
    #: Commits the caller's transaction, if an `autocommit_block()` has deferred that.
    commit_for_block: Callable[[], None] | None = None

    @contextmanager
    def registered(self) -> Iterator[None]:
        """Register this run during the block, so that `run_on_database_of` finds it."""
        token = _runs.set((*_runs.get(), self))
        _all_runs.append(self)
        try:
            yield
        finally:
            _all_runs.remove(self)  # a task that a revision has started keeps its context
            _runs.reset(token)

    @property
    def is_active(self) -> bool:
        """Whether the run's revisions are still under way."""
        return self in _all_runs

    @property
    def is_in_this_thread(self) -> bool:
        """Whether the caller may use the run's connection."""
        return self.is_active and self.thread == get_ident() and self in _runs.get()

    def end_deferred_block(self) -> None:
        """Commit for an `autocommit_block()` that has deferred that."""
        if self.commit_for_block is not None:
            self.commit_for_block()

    def answer(self, context: Context, sql: str, parameters: Parameters) -> None:
        """Run another connection's query in this run's transaction, and give it the rows."""
        if not classify(sql).is_read:
            return  # a CREATE ... IF NOT EXISTS of an existing object
        with closing(self.connection.connection.cursor()) as cursor:
            try:
                cursor.execute(sql, parameters)
            except OperationalError as error:
                if error.message.startswith("no such table"):
                    error.hint = _TEMP_TABLE_HINT
                raise
            internals.set_rows(context, cursor)


def run_on_database_of(driver: RawDriver) -> ActiveRun | None:
    """Return the innermost run on the database of a connection of the driver, if there is one."""
    for run in reversed(_runs.get()):
        if run.is_active and _database_id(run.driver) == _database_id(driver):
            return run
    return None


def _database_id(driver: RawDriver) -> tuple[str, str]:
    """Identify a database by leader and name: its URLs may differ, or be empty with `creator`."""
    return driver.control.session.address, driver.options.database


def note_second_connection(driver: RawDriver, sql: str, *, locks: bool = False) -> ActiveRun | None:
    """Prepare the run on a connection's database, if any, for its statement `sql`.

    `locks`: `sql` takes the write lock even if it only reads. Returns the run if that has to
    `answer` the query.
    """
    # Another thread may be doing unrelated work, so it must neither commit nor fail the run.
    for each in tuple(_all_runs):
        is_other = each.thread != get_ident() and driver.control.supervisor is None
        if is_other and _database_id(each.driver) == _database_id(driver):
            each.second_connections.warn(sql, "a connection in another thread")

    run = run_on_database_of(driver)
    if run is None or run.driver.control is driver.control:
        return None
    was_open = run.driver.in_transaction
    run.end_deferred_block()
    if run.thread != get_ident():
        return None

    control = driver.control
    locks = locks or control.policy.locks_reads
    # The run's connection has other TEMP tables, and may convert values in another way.
    is_alike = control.options.detect_types == run.driver.options.detect_types
    is_alike &= not control.has_temp_schema
    with suppress(ProgrammingError):  # the statement itself is going to raise it
        if not run.second_connections.admit(classify(sql), locks=locks, is_alike=is_alike):
            return run

    if was_open and not run.driver.in_transaction:
        run_on(driver, see_commit(control))
    return None


def see_commit(control: Control) -> Steps[None]:
    """Let a second connection see what the run has just committed.

    A transaction that has only read begins again, since it could not write on its old snapshot.
    """
    transaction = control.transaction
    restarts = transaction.is_open and not (transaction.may_have_written or transaction.blocks)
    opening = transaction.opening if restarts else None
    savepoints = tuple(transaction.savepoints)
    if opening is not None:
        yield from control.drain()
        yield "ROLLBACK"

    # SQLite counts the values of an INSERT against the schema that it has last read.
    yield "SELECT 1 FROM sqlite_master LIMIT 1"

    if opening is not None:
        if opening.kind is Kind.BEGIN:
            yield opening.text
        for name in savepoints:
            yield f"SAVEPOINT {quoted(name)}"
