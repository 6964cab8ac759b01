"""Decides what each statement of a migration does to its transaction, for both URL schemes.

The driver passes every statement to the supervisor: see `core.statement_hooks`. So the rules of
`transactions` apply equally to Alembic's commits, a revision's COMMIT, scripts and autocommit
blocks. For that, a write in autocommit mode gets a transaction of its own.

`dqlite_supervisor` and `sqlite_supervisor` add what differs between the schemes.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple

from dqlite_dbapi.core.control import (
    PROCEED,
    Control,
    Steps,
    TransactionState,
    begins_in_sqlite3,
    may_change_data,
)
from dqlite_dbapi.errors import ConnectionLost, Error, LockLost
from dqlite_dbapi.protocol.commits import LargeCommit
from dqlite_dbapi.sql import Kind, Statement

from ..common.committed_revisions import Uncommitted
from ..common.log import log
from ..dependents.preserved_trigger_guard import BatchTracker
from ..keys.affected_tables import may_change_rows
from .lock import NAME, MigrationLock
from .transactions import ASKED, Transactions

#: The one savepoint that is not the program's: see `sqlite_supervisor`.
REVISION_SAVEPOINT = "dqlite_revision"
_CHANGES = frozenset({Kind.WRITE, Kind.SCHEMA, Kind.PRAGMA})
_LOG_INTERVAL = 5.0  # seconds between two lines about a large COMMIT


class Caller(NamedTuple):
    """How env.py or its caller has begun the transaction of a run."""

    #: The run is in a savepoint, or in a transaction begun after `configure()`.
    may_be_dry_run: bool = False
    #: Alembic would run all revisions in one transaction on a SQLite file too.
    is_atomic_on_sqlite: bool = False
    #: The program has called `begin()` before the run, and not in a `with` statement.
    is_after_bare_begin: bool = False
    is_autobegun: bool = False  #: by a statement before `configure()`
    has_option: bool = False  #: `transactional_ddl=True` asks for one transaction


class MigrationSupervisor(ABC):
    """Intercepts the statements of a run, or of standalone operations, until they commit."""

    def __init__(self, control: Control, tracker: BatchTracker) -> None:
        self.tracker = tracker
        self.statement_timeout: float | None = None
        self.transactions = Transactions(control, tracker)
        self.progress = self.transactions.progress
        self.keys = self.transactions.keys
        self.caller = Caller()
        self.defers_begin = False  #: whether Alembic is beginning the transaction for a run
        self.last_error: Error | None = None  #: of a statement on this connection
        #: Checks views and triggers before SQLAlchemy commits operations without a run.
        self.check_dependents: Callable[[], None] | None = None
        self.should_detach = False  #: whether the supervision ends with the open transaction

        self._control = control
        self.is_closing: Callable[[], bool] = lambda: False  #: of SQLAlchemy's connection
        self._transaction = control.transaction
        self._manual_begin = False  # whether the program sends BEGIN in place of the driver
        self._next_log = 0.0  # monotonic
        self._is_savepoint_on_sqlite = False  # whether a RELEASE would commit on a SQLite file

    @property
    def uncommitted(self) -> Uncommitted:
        """What the open transaction has changed."""
        return self.transactions.uncommitted

    @property
    def concerns_other_connections(self) -> bool:
        """Whether another connection may need a commit before its statement."""
        return self._transaction.is_open or self.tracker.needs_sharing

    # -- what differs between the schemes

    @abstractmethod
    def must_complete(self, *, is_callers: bool) -> bool:
        """Whether a caller with a transaction may rely on the run to commit it.

        `is_callers`: no revision has ended that transaction.
        """

    @abstractmethod
    def _prepare_write(self, *, is_undoable: bool) -> Steps[None]:
        """Act before a write or a SAVEPOINT. `is_undoable`: it writes rows in a transaction."""

    @abstractmethod
    def _note_rows(self, tables: set[str]) -> None:
        """Record that a statement changes rows, which other connections do not see yet."""

    # -- a run

    def start(self, lock: MigrationLock | None, caller: Caller) -> Steps[None]:
        """Begin a run: wait for other runs, but not for writers."""
        self.caller = caller
        yield from self.transactions.start(lock)
        self._manual_begin = self.transactions.is_suspended

        transaction = self._transaction
        if transaction.is_open and transaction.may_have_written:
            has_rows = not transaction.is_unlike_sqlite3
            self.uncommitted.has_revision_writes = has_rows
            self.uncommitted.has_earlier_writes = has_rows and self.caller.is_atomic_on_sqlite

        if lock is not None:
            yield from lock.acquire()

    def begin_write(self) -> Steps[None]:
        """Begin a write transaction unless one is open."""
        yield from self.transactions.sync_state()
        self.transactions.raise_if_failed()
        yield from self.transactions.ensure()
        if self.progress.current is None:
            self.keys.begin_revision()
            self.tracker.begin_revision()
            yield from self.keys.parents.begin_revision(self.keys.read_schema)

    def end_revision(self) -> Steps[None]:
        """Record that a revision has ended."""
        changes = self.uncommitted
        if self.caller.is_atomic_on_sqlite:
            changes.has_earlier_writes |= changes.has_revision_writes
        changes.commit_on_sqlite()
        self.progress.end()
        self.transactions.open.must_be_kept |= bool(self.progress.pending)
        yield from ()

    def needs_autocommit(self, statement: Statement) -> Steps[bool]:
        """Return whether a statement would fail or have another result in the open transaction."""
        kind = statement.kind
        pragma = statement.pragma
        if self._is_in_user_savepoint:  # which is a transaction in autocommit mode too
            return False
        if pragma is not None and pragma.name == "foreign_keys" and pragma.value is not None:
            return self.keys.are_on and not pragma.is_on
        is_write = kind is Kind.WRITE and not self.keys.are_on
        if is_write and (yield from self.keys.are_wanted_for(statement)):
            return (yield from self.keys.read_schema()).may_cascade(statement.text)
        # A plain VACUUM follows the commit.
        return kind is Kind.BEGIN or (kind is Kind.VACUUM and "INTO" in statement.text.upper())

    def finish(self) -> Steps[None]:
        """End a run whose revisions have succeeded. An open transaction stays open."""
        yield from self.transactions.finish()
        yield from self._end_run()

    def abort(self) -> Steps[None]:
        """End a run that has failed. Roll it back, unless the caller's own writes would be lost."""
        yield from self.transactions.abort()
        yield from self._end_run()

    def _end_run(self) -> Steps[None]:
        self.should_detach = True
        yield from self.transactions.end_run()
        yield from self.after_end()

    # -- the transaction that `sqlite3` would have, on which PRAGMAs and env.py may rely

    def note_write(self) -> None:
        """Record a write of rows, for which `sqlite3` begins a transaction unless in autocommit."""
        self.uncommitted.has_revision_writes |= not self.is_autocommit

    @property
    def is_autocommit(self) -> bool:
        """Whether the program has asked for no transaction, by an option or by a BEGIN."""
        return Kind.WRITE not in self._control.policy.kinds and not self._manual_begin

    def _track_sqlite3(self, statement: Statement) -> None:
        """Record what a change or a SAVEPOINT does to the transaction that `sqlite3` would have."""
        options = self._control.options
        is_open = self._manual_begin or self.uncommitted.has_revision_writes
        if "autocommit" in options.given and "isolation_level" not in options.given:
            is_open |= options.autocommit is False  # with which `sqlite3` always has one

        is_nested = self._is_in_user_savepoint
        if statement.kind is Kind.SAVEPOINT and not is_nested:
            self._is_savepoint_on_sqlite = not is_open
        is_write = statement.kind is Kind.WRITE and not self.tracker.is_own
        if is_open or (is_write and (is_nested or begins_in_sqlite3(statement))):
            self.note_write()

    @property
    def _is_in_user_savepoint(self) -> bool:
        return any(name != REVISION_SAVEPOINT for name in self._transaction.savepoints)

    # -- hooks of the driver

    def around(self, statement: Statement, *, begins: bool) -> Steps[None]:
        """Run a statement of the program."""
        return self.with_hints(self._run(statement, begins=begins))

    def on_progress(self, commit: LargeCommit) -> None:
        """Log the progress of a large COMMIT."""
        if time.monotonic() >= self._next_log:
            self._next_log = time.monotonic() + _LOG_INTERVAL
            log.info("committing: %s", commit.describe())

    def with_hints[T](self, steps: Steps[T]) -> Steps[T]:
        """Run `steps`. If the connection is lost, add a hint that says what is committed."""
        try:
            return (yield from steps)
        except Error as error:
            self.last_error = error
            if not self.transactions.is_running or not isinstance(error, LockLost):
                raise
            if self._control.locks - {NAME}:
                raise  # the program has locks of its own
            # The run's lock is no concern of the program, which may simply start another run.
            raise ConnectionLost(
                error.message,
                address=error.address,
                hint=f"{self.progress.summary()}; run the migration again",
            ) from error

    def after_end(self) -> Steps[None]:
        """Handle the end of a transaction, and detach from the connection if finished."""
        yield from self.transactions.after_end()
        is_over = not self.transactions.is_running and self.transactions.open.serial is None
        if self.should_detach and is_over:
            self._control.supervisor = None

    # -- statements

    def _run(self, statement: Statement, *, begins: bool) -> Steps[None]:
        kind = statement.kind
        transaction = self._transaction
        if kind is Kind.ROLLBACK or transaction.state is TransactionState.LOST:
            yield PROCEED
            yield from self.after_end()
            return

        yield from self.transactions.sync_state()
        self.transactions.raise_if_failed()

        pragma = statement.pragma
        if pragma is not None and pragma.name == "foreign_keys" and pragma.value is not None:
            yield from self._request_keys(on=pragma.is_on)
        elif self._ends_transaction(statement):
            yield from self._commit()
            yield from self.after_end()
        elif kind is Kind.BEGIN and (self.transactions.is_running or self.defers_begin):
            yield from self._begin()
        elif kind is Kind.VACUUM and transaction.is_open and "INTO" not in statement.text.upper():
            self.transactions.open.vacuum = statement.text  # SQLite refuses it in a transaction
        elif (kind in _CHANGES and may_change_data(statement)) or kind is Kind.SAVEPOINT:
            yield from self._run_write(statement, begins=begins)
        else:
            yield from self._pass_through(statement, begins=begins)

    def _pass_through(self, statement: Statement, *, begins: bool) -> Steps[None]:
        """Run a statement that changes neither rows nor tables."""
        may_lock = self.transactions.has_work or not self.transactions.is_running
        if begins and may_lock:  # by the option `begin`
            yield from self.transactions.ensure()
        else:
            yield from self.transactions.renew_lease()

        yield PROCEED
        if statement.kind is Kind.ROLLBACK_TO:
            yield from self._forget_schema(after_rollback=True)
        is_released = statement.kind is Kind.RELEASE and not self._is_in_user_savepoint
        if is_released and self._is_savepoint_on_sqlite:
            self.uncommitted.commit_on_sqlite()

    def _begin(self) -> Steps[None]:
        """Carry out a BEGIN in a run. With SQLite's driver, no transaction would be open now."""
        if not self.transactions.has_work:  # so it needs no write lock, whatever it asks for
            self.transactions.defer_begin()
            self._manual_begin = True
        elif not self._transaction.is_open:
            yield from self.transactions.ensure()
            self.transactions.open.is_explicit = True
        # Even before its first write: after a commit, the rest would run without this BEGIN.
        self.uncommitted.has_revision_writes |= not self._manual_begin

    def _run_write(self, statement: Statement, *, begins: bool) -> Steps[None]:
        """Run a write or a SAVEPOINT."""
        is_autocommit = not (begins or self._transaction.is_open)
        is_autocommit &= not self.transactions.is_suspended or self.transactions.has_work
        commits_now = is_autocommit and statement.kind is not Kind.SAVEPOINT
        keys = commits_now and (yield from self.keys.are_wanted_for(statement))
        yield from self.transactions.ensure(keys=keys)
        if is_autocommit:
            self.transactions.open.is_explicit = True
            self.transactions.open.is_savepoint = not commits_now

        try:
            is_undoable = statement.kind is Kind.WRITE and (begins or self._manual_begin)
            yield from self._prepare_write(is_undoable=is_undoable)
            self._track_sqlite3(statement)
            yield from self._before_change(statement)
            yield from self.tracker.execute(statement)
        except Exception:
            if commits_now:
                yield "ROLLBACK"
                yield from self.transactions.sync_state()
            raise

        if statement.kind in _CHANGES:
            self.progress.wrote()
            # A revision may roll back its own rows. SQLite's driver would have committed its DDL.
            is_ddl = statement.kind is Kind.SCHEMA and not self.transactions.open.is_explicit
            self.transactions.open.must_be_kept |= is_ddl or self.progress.current is None
        if commits_now:
            yield from self._commit(checks=False)

    def _before_change(self, statement: Statement) -> Steps[None]:
        """Note what a statement is about to change, for the checks and for other connections."""
        is_write = statement.kind is Kind.WRITE
        changes = self.uncommitted
        if may_change_rows(statement):
            schema = yield from self.keys.read_schema()
            effects = schema.effects_of(statement.text)
            tables = set(effects.tables)
            if self.keys.are_on:  # so their actions run
                tables |= schema.orphaned_by(effects)
            else:
                yield from self.keys.before_change(schema, effects, is_write=is_write)
            self._note_rows(tables)
            if is_write and not self.tracker.is_own:
                changes.written |= tables
                changes.assigned |= effects.columns

        if self.keys.are_wanted and not (self.keys.are_on or self.tracker.is_own):
            yield from self.keys.parents.before_copy_or_drop(self.keys.read_schema, statement)

        if statement.kind in _CHANGES and not is_write:
            changes.note_ddl(statement.text)
            if statement.verb == "ALTER":
                self.keys.parents.note_rename(statement.text)
            yield from self._forget_schema()

    def _forget_schema(self, *, after_rollback: bool = False) -> Steps[None]:
        self.keys.schema = None
        self.tracker.has_suspended &= not after_rollback
        yield from self.keys.parents.suspend(after_rollback=after_rollback)

    def _ends_transaction(self, statement: Statement) -> bool:
        transaction = self._transaction
        if statement.kind is Kind.RELEASE and self.transactions.open.is_savepoint:
            names = transaction.savepoints
            return names[:1] == [statement.target] and statement.target not in names[1:]
        return statement.kind is Kind.COMMIT and transaction.is_open

    def _commit(self, *, checks: bool = True, reason: str = ASKED) -> Steps[None]:
        try:
            yield from self.transactions.commit(checks=checks, reason=reason)
        except Error:
            yield from self.after_end()
            raise

    def _request_keys(self, *, on: bool) -> Steps[None]:
        """Apply the program's `PRAGMA foreign_keys` as soon as no transaction is open."""
        self.keys.are_wanted = on
        yield from self.keys.parents.suspend()
        if self.transactions.is_running:
            self.keys.note_pragma(is_ignored_by_sqlite=self.uncommitted.has_revision_writes)
        else:
            self.keys.are_enforced = on
        yield from self.transactions.sync_state()
