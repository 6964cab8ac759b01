"""Ensures that only one migration run at a time changes a database.

A run holds a named lock, which the leader keeps across commits for as long as the connection lives.

Plain libdqlite members have no named locks. A run on such a leader relies on two other
mechanisms, and the leader can change, so every run uses those too. Each transaction takes the
write lock at once. And each commit before the end of the run stores a lease: the row of the table
`dqlite_migration_lock`, which others respect until it expires. The next transaction fails if
another run has taken over, so a run that was only slow cannot continue beside its successor.
"""

# ruff: noqa: S608 - the only name put into SQL is a constant
from __future__ import annotations

import time
import uuid
from contextlib import suppress

from dqlite_dbapi.core.control import Control, Steps
from dqlite_dbapi.errors import Busy, Error, LockLost, NotSupportedError, OperationalError, Timeout
from dqlite_dbapi.sql.internal_tables import MIGRATION_LOCK_TABLE

from ..common.log import log

#: The name of the lock, and of the table with the lease.
NAME = MIGRATION_LOCK_TABLE
_LEASE_SECONDS = 60
_RENEW_AFTER = 10.0  # seconds after which a read renews the lease, too
_RETRY_INTERVAL = 0.25  # seconds between two attempts to begin a transaction
#: Marks a lease holder that also has the named lock. If another run gets that lock, it has died.
_LOCKED = "locked-"
_NOW = "CAST(strftime('%s', 'now') AS INTEGER)"  # the leader's clock
_CREATE = (
    f"CREATE TABLE IF NOT EXISTS {NAME} (id INTEGER PRIMARY KEY CHECK (id = 1),"
    " holder TEXT NOT NULL, expires INTEGER NOT NULL)"
)
_EXISTS = f"SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = '{NAME}'"
_READ = f"SELECT holder, expires > {_NOW} FROM {NAME}"
_RENEW = f"INSERT OR REPLACE INTO {NAME} VALUES (1, ?, {_NOW} + ?)"
_REMOVE = f"DROP TABLE IF EXISTS {NAME}"


class MigrationLock:
    """The named lock and the lease of one run."""

    def __init__(self, control: Control, timeout: float) -> None:
        """`timeout`: seconds to wait for other runs and writers, before each transaction."""
        self._control = control
        self._timeout = timeout
        self._deadline = time.monotonic() + timeout
        self._id = uuid.uuid4().hex
        self._has_named_lock = False
        self._is_named_lock_taken = False  # by another run
        self._has_begun = False  # whether the run has had the database to itself
        self._has_logged = False
        self._renewed_at = 0.0
        self._versions: tuple[str, set[str]] | None = None  # see `expect`
        self.has_lease = False  #: whether a lease of this run is stored, or may be

    @property
    def _holder(self) -> str:
        return _LOCKED + self._id if self._has_named_lock else self._id

    @property
    def is_lease_due(self) -> bool:
        """Whether the lease should be renewed although there is nothing else to commit."""
        return self.has_lease and time.monotonic() - self._renewed_at > _RENEW_AFTER

    def acquire(self) -> Steps[None]:
        """Take the named lock, if the leader supports it.

        Raises `Timeout` if another run keeps it beyond the deadline.
        With an open transaction there is no wait: the other run may be waiting for its end.
        """
        control = self._control
        try:
            acquired = yield control.acquire_lock(NAME, time.monotonic())
            if not acquired and not control.transaction.is_open:
                self._log_wait()
                acquired = yield control.acquire_lock(NAME, self._deadline)
                if not acquired:
                    raise self._timed_out("another migration")
        except NotSupportedError:
            return
        self._has_named_lock = acquired
        self._is_named_lock_taken = not acquired

    def release(self) -> Steps[None]:
        """Release the named lock. The leader passes it on when the open transaction has ended."""
        if self._has_named_lock and NAME in self._control.locks:
            with suppress(Error):  # a transaction that is lost with it fails by itself
                yield self._control.release_lock(NAME)

    def expect(self, query: str, heads: tuple[str, ...]) -> None:
        """Note the versions that the run begins with, and the query that reads them.

        A rollback before the first commit releases the write lock, and leaves no lease.
        """
        self._versions = query, set(heads)

    def begin(self) -> Steps[None]:
        """Begin a transaction, once no writer has the write lock and no other run a lease."""
        deadline = time.monotonic() + self._timeout if self._has_begun else self._deadline
        while True:
            try:
                yield "BEGIN IMMEDIATE"
                if (yield from self._check_lease()):
                    return
                yield "ROLLBACK"
            except Busy:
                pass
            except LockLost:
                if self._has_begun:
                    raise
                # Nothing was done yet, so keep waiting at the new leader.
                yield "ROLLBACK"
                yield from self.release()
                self._has_named_lock = False
                yield from self.acquire()

            self._log_wait()
            if time.monotonic() >= deadline:
                raise self._timed_out("another migration or writer")
            yield _RETRY_INTERVAL

    def join(self) -> Steps[None]:
        """Continue in a transaction in which the caller has written; this cannot wait."""
        if not (yield from self._check_lease()):
            raise Busy(
                "another migration is running, and this one cannot wait for it, since its"
                " transaction has already written",
                hint="commit before the migration begins, or try again later",
            )

    def renew(self) -> Steps[None]:
        """Write the lease in the open transaction, which is about to be committed."""
        yield _CREATE
        yield _RENEW, (self._holder, _LEASE_SECONDS)
        self.has_lease = True
        self._renewed_at = time.monotonic()

    def renew_and_commit(self) -> Steps[None]:
        """Renew the lease in a transaction of its own, unless another writer is in the way."""
        self._renewed_at = time.monotonic()
        with suppress(Busy):
            yield "BEGIN IMMEDIATE"
            yield from self._check_lease()
            yield from self.renew()
            yield "COMMIT"

    def remove_lease(self) -> Steps[None]:
        """Remove the lease in the open transaction."""
        yield _REMOVE

    def clean_up_lease(self) -> Steps[None]:
        """Remove the lease after an error, on any connection. If that fails, the lease expires."""
        try:
            yield "BEGIN IMMEDIATE"
            if (yield _EXISTS) and any(holder == self._holder for holder, _ in (yield _READ)):
                yield _REMOVE
            yield "COMMIT"
            self.has_lease = False
        except Error:
            yield "ROLLBACK"

    def _check_lease(self) -> Steps[bool]:
        """Return whether no other run has a live lease, and remove a stale one.

        Raises `OperationalError` if another run has taken over from this one.
        """
        exists = yield _EXISTS
        leases = (yield _READ) if exists else []
        if self.has_lease:
            if any(holder == self._holder for holder, _ in leases):
                return True
            why = f"this migration sent no statement for {_LEASE_SECONDS} s, so its lease expired"
            yield from _abort_run(why)

        if any(self._is_alive(holder, is_valid=is_valid) for holder, is_valid in leases):
            return False
        if self._versions is not None:
            query, heads = self._versions
            if {version for (version,) in (yield query)} != heads:
                yield from _abort_run("a rollback in this migration has released the write lock")

        if exists:
            yield _REMOVE
        self._has_begun = True
        return True

    def _is_alive(self, holder: str, *, is_valid: bool) -> bool:
        """Whether the run that holds a lease may be alive; `is_valid`: it has not expired."""
        if holder.startswith(_LOCKED) and (self._has_named_lock or self._is_named_lock_taken):
            return self._is_named_lock_taken
        return is_valid

    def _log_wait(self) -> None:
        if not self._has_logged:
            self._has_logged = True
            log.info("waiting for another migration or writer to release the database")

    def _timed_out(self, holder: str) -> Timeout:
        return Timeout(
            f"{holder} has locked the database for {self._timeout:g} s",
            hint="try again later, or set dqlite_lock_timeout in context.configure()",
        )


def _abort_run(why: str) -> Steps[None]:
    yield "ROLLBACK"
    raise OperationalError(
        f"{why}, and another run has taken over",
        hint="`alembic current` shows how far the other run has got",
    )
