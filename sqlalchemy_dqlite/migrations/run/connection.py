"""Accesses the driver connection behind a SQLAlchemy connection, and attaches a supervisor."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from sqlalchemy import event
from sqlalchemy.engine import Connection

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.errors import Error

from ...common import internals
from ...common.driver_calls import run_on
from ...transactions.connection import Transaction, is_closing
from ...transactions.savepoints import show_to_migration
from ..common.strict_mode import follows_sqlite
from ..dependents.broken_dependents import Dependents
from ..dependents.preserved_trigger_guard import BatchTracker
from .dqlite_supervisor import DqliteSupervisor
from .sqlite_supervisor import SqliteSupervisor
from .supervisor import MigrationSupervisor

if TYPE_CHECKING:
    from ...common.typing_aliases import RawDriver


class DriverConnection:
    """The driver connection of a SQLAlchemy connection, used outside SQLAlchemy's transaction."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @property
    def is_usable(self) -> bool:
        """False if the SQLAlchemy connection was closed or has lost its server."""
        return not (self._connection.closed or self._connection.invalidated)

    @property
    def raw(self) -> RawDriver:
        """The driver's `Connection` or `AsyncConnection`."""
        return cast("RawDriver", self._connection.connection.driver_connection)

    def run(self, sql: str, parameters: Sequence[Any] = ()) -> list[Any]:
        """Run a statement and return its rows. Errors are the driver's, not SQLAlchemy's."""
        with closing(self._connection.connection.cursor()) as cursor:
            cursor.execute(sql, tuple(parameters))
            return list(cursor.fetchall()) if cursor.description else []

    def run_steps[T](self, steps: Steps[T]) -> T:
        """Run steps of the supervisor. Errors are the driver's, not SQLAlchemy's."""
        return run_on(self.raw, steps)

    def supervise(self) -> MigrationSupervisor:
        """Return the connection's supervisor. It stays until SQLAlchemy's transaction ends."""
        connection = self._connection
        raw = self.raw
        show_to_migration(connection)
        supervisor = raw.control.supervisor
        if not isinstance(supervisor, MigrationSupervisor):  # that of a raw connection gives way
            tracker = BatchTracker(self.run, self.run_steps, connection.dialect)
            kind = SqliteSupervisor if follows_sqlite(connection.dialect) else DqliteSupervisor
            supervisor = kind(raw.control, tracker)
            supervisor.is_closing = partial(is_closing, connection)
            raw.control.supervisor = supervisor
            reset = partial(_reset, raw, supervisor)
            internals.on_return_to_pool(connection, reset)
            event.listen(connection, "commit", _before_commit)
            event.listen(connection, "rollback", _before_end)
        supervisor.should_detach = False
        return supervisor

    @contextmanager
    def deferring_begin(self) -> Iterator[None]:
        """Leave a BEGIN in this block to the run that follows, which can wait for another run.

        Applications send BEGIN IMMEDIATE in an event of SQLAlchemy, or by `dqlite_begin`.
        """
        supervisor = self.supervise()
        supervisor.defers_begin = True
        try:
            yield
        finally:
            supervisor.defers_begin = False
            transactions = supervisor.transactions
            has_transaction = transactions.open.serial is not None or transactions.is_suspended
            if not has_transaction and self.is_usable:
                supervisor.should_detach = True
                self.run_steps(supervisor.after_end())

    def supervise_operations(self) -> None:
        """Supervise the connection for an operation of Alembic's, in a run or without one."""
        supervisor = self.supervise()
        if not supervisor.transactions.is_running and supervisor.check_dependents is None:
            supervisor.check_dependents = Dependents(supervisor.tracker).check


def _before_commit(connection: Connection) -> None:
    """Check the views and triggers after operations without a run."""
    supervisor = _before_end(connection)
    if supervisor is not None and supervisor.check_dependents is not None:
        try:
            supervisor.check_dependents()
        except Exception:
            connection.connection.rollback()  # SQLAlchemy sends none after a failed commit
            raise


def _before_end(connection: Connection) -> MigrationSupervisor | None:
    """Return the supervisor, marked to detach when SQLAlchemy's transaction ends."""
    driver = DriverConnection(connection)
    if not driver.is_usable:
        return None

    supervisor = cast("MigrationSupervisor | None", driver.raw.control.supervisor)
    if supervisor is not None:
        supervisor.should_detach = True
        ended = connection.get_transaction()
        is_wanted = isinstance(ended, Transaction) and ended.is_rolled_back
        supervisor.transactions.is_rollback_wanted = is_wanted
    return supervisor


def _reset(raw: RawDriver, supervisor: MigrationSupervisor, _: object) -> None:
    """On return to the pool, detach the supervisor and restore the URL's `foreign_keys`."""
    if raw.closed:
        return

    steps = []
    if raw.control.supervisor is supervisor:
        supervisor.should_detach = True
        steps.append(supervisor.after_end())
    if raw.options.enforces_keys and supervisor.keys.are_enforced is False:  # by env.py
        steps.append(raw.control.set_pragma("PRAGMA foreign_keys = 1"))

    with suppress(Error):
        for each in steps:
            run_on(raw, each)
