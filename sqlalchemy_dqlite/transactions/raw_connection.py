"""Shows a migration run each statement of a `raw_connection()` that a revision has taken.

Those statements bypass the dialect, so the driver passes them to a supervisor instead.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from dqlite_dbapi.core.control import BEGIN_BY_MODE, PROCEED, Control, Steps, begins_with_lock
from dqlite_dbapi.errors import Busy, OperationalError
from dqlite_dbapi.protocol.commits import LargeCommit
from dqlite_dbapi.protocol.effects import Await, Flow
from dqlite_dbapi.sql import Statement

from ..common import internals
from .active_migrations import ActiveRun, run_on_database_of, see_commit
from .connection import is_connecting

if TYPE_CHECKING:
    from sqlalchemy.pool import ConnectionPoolEntry

    from ..common.typing_aliases import Driver

#: How SQLite reports a table or a column that another connection has yet to commit.
MISSING_SCHEMA = ("no such ", "has no column named")


def note_raw_connection(driver: Driver, entry: ConnectionPoolEntry, _: object) -> None:
    """Supervise a revision's `raw_connection()` until it is returned: a listener for `checkout`."""
    run = run_on_database_of(driver)
    if run is None or driver.control.supervisor is not None or is_connecting.get():
        return
    if not run.is_in_this_thread:
        run.end_deferred_block()
        return

    supervisor = RawSupervisor(run, driver.control, is_async=hasattr(driver, "driver_connection"))
    driver.control.supervisor = supervisor
    internals.on_entry_return(entry, supervisor.detach)


class RawSupervisor:
    """Lets the run commit before a statement of a raw connection needs that."""

    statement_timeout: float | None = None
    limits_rollback = False  #: as `SqliteSupervisor.limits_rollback`

    def __init__(self, run: ActiveRun, control: Control, *, is_async: bool) -> None:
        self._run = run
        self._control = control
        self._is_async = is_async

    def on_progress(self, commit: LargeCommit) -> None:
        """Pass the progress of a large COMMIT on to the connection's own listener."""
        self._control.report_progress(commit)

    def after_end(self) -> Steps[None]:
        """Detach from the connection if the run has ended."""
        if not self._run.is_active:
            self.detach()
        yield from ()

    def detach(self, *_: object) -> None:
        """Stop supervising the connection."""
        if self._control.supervisor is self:
            self._control.supervisor = None

    def around(self, statement: Statement, *, begins: bool) -> Steps[None]:
        """Run a statement of the revision."""
        second = self._run.second_connections
        begin = BEGIN_BY_MODE[self._control.policy.mode]
        begins = begins and not self._control.transaction.is_open

        locks = begins and begins_with_lock(begin)
        yield from self._call_run(partial(second.admit_raw, statement, locks=locks))
        try:
            if begins:
                yield begin.text
            yield PROCEED
        except Busy:  # which the revision might swallow
            yield from self._call_run(second.note_busy)
            raise
        except OperationalError as error:
            is_missing = statement.is_read and any(each in error.message for each in MISSING_SCHEMA)
            if not is_missing or not (yield from self._call_run(second.commit_schema)):
                raise
            yield PROCEED
        yield from self.after_end()

    def _call_run(self, action: Callable[[], None]) -> Steps[bool]:
        """Call a function that uses the run's connection, and return whether it has committed."""
        run = self._run
        if not run.is_in_this_thread:
            return False

        def prepare() -> None:
            run.end_deferred_block()
            action()

        was_open = run.driver.in_transaction
        if not self._is_async:
            prepare()
        else:
            error = yield _in_greenlet(prepare)
            if error is not None:
                raise error

        has_committed = was_open and not run.driver.in_transaction
        if has_committed:
            yield from see_commit(self._control)
        return bool(has_committed)


def _in_greenlet(action: Callable[[], None]) -> Flow[Exception | None]:
    """Call `action` where SQLAlchemy's asyncio connections can wait, and return its error."""

    def attempt() -> Exception | None:
        try:
            action()
        except Exception as error:  # the runner would take it for one of its own connection
            return error
        return None

    outcome: Exception | None = yield Await(partial(internals.greenlet_spawn, attempt))
    return outcome
