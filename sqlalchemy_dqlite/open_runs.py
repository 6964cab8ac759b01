"""The runs of migrations that this thread or task is in, for the other connections of a revision.

A run is one transaction, so unlike on SQLite these do not see the tables that it has made.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dqlite_dbapi.util.escaping import get_logger

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection

_log = get_logger("alembic.runtime.migration.dqlite")
_runs: ContextVar[tuple[OpenRun, ...]] = ContextVar("dqlite_runs", default=())


@dataclass
class OpenRun:
    """A run of migrations that has not ended."""

    connection: Connection
    driver: Any  #: the driver's connection
    version_table: str
    is_in_callers_transaction: bool  #: whether env.py or its caller is going to end the transaction
    has_warned: bool = False
    #: Makes the commit that an `autocommit_block()` has put off, in the caller's transaction.
    commit_for_block: Callable[[], None] | None = None

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Let `run_on_database_of` find this run, in the block."""
        token = _runs.set((*_runs.get(), self))
        try:
            yield
        finally:
            _runs.reset(token)


def run_on_database_of(driver: Any) -> OpenRun | None:
    """Return the innermost run on the database of a connection of the driver, if there is one."""
    for run in reversed(_runs.get()):
        if _database(run.driver) == _database(driver):
            return run
    return None


def _database(driver: Any) -> tuple[str, str]:
    """The leader and the name. URLs may differ for one database, or be empty with `creator`."""
    return driver.executor.session.address, driver.options.database


def note_second_connection(driver: Any) -> None:
    """Let a connection that begins its work see the run's changes, or warn once in a run."""
    run = run_on_database_of(driver)
    if run is None or run.driver.executor is driver.executor:
        return
    if run.commit_for_block is not None:
        run.commit_for_block()
    elif run.driver.has_written and not run.has_warned:
        run.has_warned = True
        _log.warning(
            "a revision uses a second connection, which does not see what the migration has"
            " changed so far: use op.get_bind(), as in Session(bind=op.get_bind())"
        )
