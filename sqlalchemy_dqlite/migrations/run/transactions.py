"""Begins and ends the transactions of a migration, for both URL schemes.

- Foreign keys are off inside a transaction, and checked before its commit.
- Each transaction of a run begins under the run's lock, and each commit renews its lease.
- A run fails if a rollback undoes work that it has already logged.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from alembic.util import CommandError

from dqlite_dbapi.core.control import Control, Steps, TransactionState, is_already_open
from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import Kind, Statement, classify, quoted

from ..common.committed_revisions import FirstCommit, Progress, Uncommitted
from ..common.log import log
from ..dependents.preserved_trigger_guard import BatchTracker
from ..keys.foreign_key_check import OrphanCheck
from ..keys.foreign_keys import ForeignKeyGuard
from .lock import MigrationLock

#: The reason for a commit that a revision or Alembic has asked for.
ASKED = "commits"
_BEGIN = classify("BEGIN")
_NOW = "SELECT strftime('%Y-%m-%dT%H:%M:%f+00:00', 'now')"
_CLOCK_RESOLUTION = 0.001  # seconds, of `_NOW`


class _Suspended(NamedTuple):
    """A transaction that has not written, so that it can be ended and begun again."""

    opening: Statement
    savepoints: tuple[str, ...]


@dataclass
class OpenTransaction:
    """What a migration knows about its open transaction."""

    serial: int | None = None  # its number, once it is supervised
    is_savepoint: bool = False  # whether the RELEASE of its outermost savepoint commits it
    is_explicit: bool = False  # whether a revision has begun it by a statement
    must_be_kept: bool = False  # whether its rollback fails the run
    vacuum: str | None = None  # the VACUUM that follows its commit


class Transactions:
    """The transactions of a connection that runs revisions, or standalone operations."""

    def __init__(self, control: Control, tracker: BatchTracker) -> None:
        self.progress = Progress()
        self.keys = ForeignKeyGuard(control, tracker.dialect, self.progress)
        self.open = OpenTransaction()
        self.uncommitted = Uncommitted()
        self.is_running = False  #: whether a run is under way
        self.has_work = False  #: whether the run has needed the write lock
        self.commit_reasons: set[str] = set()  #: why it has committed before its end
        self.is_rollback_wanted = False  #: whether the program has called `rollback()` itself

        self._control = control
        self._transaction = control.transaction
        self._tracker = tracker
        self._lock: MigrationLock | None = None
        self._last_lock: MigrationLock | None = None  # of a run that has ended in a transaction
        self._suspended: _Suspended | None = None  # the caller's transaction, until it is committed
        self._callers_serial: int | None = None  # of a transaction that wrote before the run
        self._failure: tuple[str, str] | None = None  # why the run cannot continue, and a hint

    @property
    def has_committed(self) -> bool:
        """Whether the run has committed before its end."""
        return bool(self.commit_reasons)

    @property
    def is_suspended(self) -> bool:
        """Whether the caller is in a transaction that the run begins in its place."""
        return self._suspended is not None

    @property
    def is_callers(self) -> bool:
        """Whether the supervised transaction had written before the run."""
        return self.open.serial == self._callers_serial

    # -- a run

    def start(self, lock: MigrationLock | None) -> Steps[None]:
        """Begin a run, which is about to wait for `lock`."""
        yield from self.sync_state()
        self.is_running = True
        self._lock = lock
        self._failure = None
        self.has_work = False
        self.commit_reasons = set()

        transaction = self._transaction
        if transaction.is_open and transaction.may_have_written:
            self._callers_serial = transaction.serial
        else:
            yield from self._suspend()  # the other run may need its write lock

    def finish(self) -> Steps[None]:
        """Check a run whose revisions have succeeded. An open transaction stays open."""
        yield from self.sync_state()
        self.raise_if_failed()
        self._transaction.require_usable()
        yield from self.keys.before_commit()

        if self._lock is not None and self._lock.has_lease:
            yield from self.ensure()
            yield from self._lock.remove_lease()
        if not self.has_work:
            yield from self._resume()
        if self._lock is not None and self._lock.has_lease:
            self._last_lock = self._lock

    def abort(self) -> Steps[None]:
        """Roll back a run that has failed, unless the caller's own writes would be lost."""
        transaction = self._transaction
        lock = self._lock
        suspended = self._suspended
        if transaction.serial != self._callers_serial:
            yield "ROLLBACK"
            self.progress.pending = []  # the error reports them
            self.keys.orphans = OrphanCheck()
            yield from self.sync_state()
            if self._control.session.is_connected:
                if lock is not None and lock.has_lease:
                    yield from lock.clean_up_lease()
                if self.has_committed:
                    with suppress(Error):
                        yield from self._tracker.resume()

                self.keys.are_wanted = bool(self.keys.are_enforced)
                yield from self.sync_state()
                self._suspended = suspended
                with suppress(Error):
                    yield from self._resume()

        self.progress.pending = []

    def end_run(self) -> Steps[None]:
        """Release the run's lock, after `finish` or `abort`."""
        lock, self._lock = self._lock, None
        self._suspended = None
        self.is_running = False
        self.progress.current = None
        self.keys.end_run()
        if lock is not None:
            yield from lock.release()

    def fail(self, problem: str, hint: str) -> str:
        """Mark the run as failed, even if the revision catches the error; return the message."""
        revision = f"'{self.progress.current}'" if self.progress.current else "the migration"
        self._failure = f"{revision} {problem}", f"To avoid that, {hint}"
        return self._explain(*self._failure)

    def raise_if_failed(self) -> None:
        """Raise `CommandError` if the run cannot continue."""
        if self.is_running and self._failure is not None:
            raise CommandError(self._explain(*self._failure))

    def _explain(self, cause: str, hint: str) -> str:
        return f"{cause}; {self.progress.summary()}. {hint}"

    # -- beginning

    def defer_begin(self) -> None:
        """Remember a BEGIN until the run has work, and so needs the write lock."""
        self._suspended = _Suspended(_BEGIN, ())

    def ensure(self, *, keys: bool = False) -> Steps[None]:
        """Ensure that a supervised transaction is open, if possible with `foreign_keys=keys`."""
        transaction = self._transaction
        lock = self._lock
        is_first = self.is_running and not self.has_work
        if self.open.serial is not None and not is_first:
            return

        is_reusable = not self.is_running and self.keys.are_on == keys
        if transaction.is_open and (transaction.may_have_written or is_reusable):
            if transaction.is_concurrent:
                yield from self._keep_write_lock()
            if lock is not None:
                yield from lock.join()
            opening = transaction.opening
            self.open.is_savepoint |= opening is not None and opening.kind is Kind.SAVEPOINT
            self.open.must_be_kept = True
        else:
            was_open = transaction.is_open
            yield from self._suspend()
            yield from self.keys.switch(on=keys)
            try:
                if lock is None:
                    yield "BEGIN IMMEDIATE"
                else:
                    yield from lock.begin()
            finally:
                if not self.is_running and not transaction.is_open:
                    self._suspended = None

            if self._suspended is not None and (is_first or was_open):
                self.open.is_savepoint = self._suspended.opening.kind is Kind.SAVEPOINT
                yield from _create_savepoints(self._suspended.savepoints)

        self.open.serial = transaction.serial
        self.has_work = True

    def _keep_write_lock(self) -> Steps[None]:
        """Let no other writer into the caller's concurrent transaction any more."""
        try:
            yield "BEGIN IMMEDIATE"
        except Error as error:
            if not is_already_open(error):
                raise
        self._transaction.locked()

    def _suspend(self) -> Steps[None]:
        """Roll back a transaction that has not written, and remember how to begin it again."""
        transaction = self._transaction
        if transaction.is_open and transaction.opening is not None:
            self._suspended = _Suspended(transaction.opening, tuple(transaction.savepoints))
            yield "ROLLBACK"
            self.open.serial = None
            self.open.must_be_kept = False

    def _resume(self) -> Steps[None]:
        """Begin the caller's suspended transaction again, with its savepoints."""
        if self._suspended is not None and not self._transaction.is_open:
            if self._suspended.opening.kind is Kind.BEGIN:
                yield self._suspended.opening.text
            yield from _create_savepoints(self._suspended.savepoints)

    # -- committing

    def commit(self, *, checks: bool, reason: str) -> Steps[None]:
        """Commit the open transaction, or roll it back and raise the cause.

        `checks`: look for orphans. `reason`: what a revision does that needs the commit.
        """
        # A revision that has switched keys off may break them for a while, and a warning can wait.
        can_wait = self.progress.current is not None and not self.keys.are_required
        try:
            yield from self.keys.before_commit(checks_orphans=checks and not can_wait)
            if self._tracker.kept and not self._tracker.is_shared:
                yield from self._tracker.resume()
            if self._lock is not None and self.open.serial is not None:
                yield from self._lock.renew()
            has_revisions = self.progress.current is not None or self.progress.pending
            if has_revisions and self.progress.first_commit is None:
                yield from self._note_first_commit(reason)
            yield "COMMIT"
        except Error as error:
            self.progress.is_commit_unknown |= error.is_ambiguous
            self.progress.pending = []  # the error reports them
            yield "ROLLBACK"
            raise

        vacuum = self.open.vacuum
        self.open.must_be_kept = False
        self.commit_reasons.add(reason)
        self._last_lock = None
        self.progress.committed()
        yield from self.sync_state()

        if vacuum is not None:
            try:
                yield vacuum
            except Error as error:
                log.warning("the migration is committed, but its VACUUM failed: %s", error.details)

    def _note_first_commit(self, reason: str) -> Steps[None]:
        """Read the time while the run has the write lock, so that it follows all other commits."""
        yield _CLOCK_RESOLUTION
        ((now, *_),) = yield _NOW
        current = self.progress.current
        cause = f"'{current}' {reason}" if current else "env.py has ended without a rollback"
        self.progress.first_commit = FirstCommit(now, cause)

    def renew_lease(self) -> Steps[None]:
        """Renew the run's lease if that is due, and no transaction is open."""
        if self._lock is not None and self._lock.is_lease_due and not self._transaction.is_open:
            yield from self._lock.renew_and_commit()

    # -- after the end

    def after_end(self) -> Steps[None]:
        """Handle a commit or a rollback."""
        if self.keys.are_enforced is not None:
            yield from self.sync_state()
        if self._last_lock is not None and not (self.is_running or self._transaction.is_open):
            lock, self._last_lock = self._last_lock, None
            if self._control.session.is_connected:
                yield from lock.clean_up_lease()  # a rollback has undone its removal

    def sync_state(self) -> Steps[None]:
        """Reset the state if the transaction has ended; an unrecorded end is a rollback."""
        transaction = self._transaction
        yield from self.keys.read_setting()
        if self.open.serial is not None and self.open.serial != transaction.serial:
            self._report_rollback()
            self.open = OpenTransaction()
            self._suspended = None
            self.keys.after_transaction()
            self.uncommitted = Uncommitted()
            self._tracker.has_suspended = False
        if transaction.state is TransactionState.IDLE:
            yield from self.keys.switch(on=self.keys.are_wanted)

    def _report_rollback(self) -> None:
        progress = self.progress
        undone = ", ".join(f"'{each}'" for each in progress.pending)
        if self.is_running and self.open.must_be_kept:
            location = f"in '{progress.current}'" if progress.current else "between two revisions"
            self._failure = (
                f"a rollback {location} has undone {undone or 'a part of this run'}",
                "To roll back only some statements, run them in"
                " `with op.get_bind().begin_nested():`",
            )
        elif undone:
            emit = log.info if self.is_rollback_wanted and not progress.has_stored else log.warning
            emit("a rollback has undone %s; %s", undone, progress.summary())
        progress.rolled_back()


def _create_savepoints(names: tuple[str, ...]) -> Steps[None]:
    for name in names:
        yield f"SAVEPOINT {quoted(name)}"
