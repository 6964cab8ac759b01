"""Supervises migrations for `sqlite+dqlite://`, whose revisions rely on the commits of `sqlite3`.

A savepoint emulates the transaction that `sqlite3` begins at a revision's first write. The
revision's rollback goes back to it, and keeps the earlier work. The run commits early where that is
not enough: see `sqlite_connections`.
"""

from __future__ import annotations

import re

from alembic.util import CommandError

from dqlite_dbapi.core.control import Steps
from dqlite_dbapi.errors import Error
from dqlite_dbapi.sql import Kind, Statement, quoted

from ..common.log import log
from ..common.strict_mode import is_strict
from .supervisor import REVISION_SAVEPOINT, MigrationSupervisor
from .transactions import ASKED

_OR_ROLLBACK = re.compile(r"\s*(?:INSERT|UPDATE)\s+OR\s+ROLLBACK\b", re.IGNORECASE)


class SqliteSupervisor(MigrationSupervisor):
    """Gives each revision the rollbacks and commits that it would have on a SQLite file."""

    _has_ddl_in_savepoint = False

    def must_complete(self, *, is_callers: bool) -> bool:
        """Whether a revision has asked for a commit, or needed one without a `begin()`."""
        reasons = self.transactions.commit_reasons
        return ASKED in reasons or (self.caller.is_autobegun and bool(reasons))

    def begin_write(self) -> Steps[None]:
        """Begin a write transaction unless one is open. A revision must not end a dry run's."""
        yield from super().begin_write()
        self.transactions.open.must_be_kept |= self._is_dry_run

    def end_revision(self) -> Steps[None]:
        """Record that a revision has ended, where SQLite would commit."""
        if self._has_savepoint:
            yield f"RELEASE {REVISION_SAVEPOINT}"
        self.tracker.is_shared = False
        yield from super().end_revision()

    # -- early commits

    @property
    def _is_dry_run(self) -> bool:
        """Whether the caller may be trying the run, and can still roll back all of it."""
        return self.caller.may_be_dry_run and not self.transactions.has_committed

    @property
    def commit_blocker(self) -> tuple[str, str] | None:
        """The work that prevents `commit_early`, and a hint. It is None if it may commit."""
        if self._is_in_user_savepoint or self._is_dry_run:
            return "a savepoint or a dry run", "run it outside of begin() and begin_nested()"

        caller = self.caller
        protects_rows = caller.is_after_bare_begin or (
            (caller.is_autobegun or caller.has_option) and is_strict(self.tracker.dialect)
        )
        if self._has_writes and protects_rows and not self.transactions.has_committed:
            return (
                "rows that env.py or its caller can still roll back",
                "use op.get_bind(), or give Alembic a connection that is in no transaction, as"
                " from engine.connect(), and do not pass transactional_ddl=True",
            )
        return None

    @property
    def avoids_commit(self) -> bool:
        """Whether the run commits only if a revision cannot go on otherwise."""
        keeps_writes = self.caller.is_atomic_on_sqlite or is_strict(self.tracker.dialect)
        return (self._has_writes and keeps_writes) or self.commit_blocker is not None

    @property
    def _has_writes(self) -> bool:
        """Whether a rollback on a SQLite file would undo rows."""
        return self.uncommitted.has_earlier_writes or self.uncommitted.has_revision_writes

    def commit_early(self, reason: str, *, for_writer: bool = False) -> Steps[None]:
        """Commit the work so far, or raise `CommandError`. `reason`: what the revision does."""
        self.transactions.raise_if_failed()
        if blocker := self.commit_blocker:
            problem = f"{reason}, so the run would have to commit {blocker[0]}"
            raise CommandError(self.transactions.fail(problem, blocker[1]))

        try:
            if for_writer and self.tracker.needs_sharing:
                yield from self.transactions.ensure()
                yield from self.tracker.share()
            yield from self._commit(reason=reason)
        except Error as error:
            problem = f"{reason}, and the commit for that failed: {error}"
            self.transactions.fail(problem, "remove the cause")
            raise
        log.info("'%s' %s, so the run has committed its work so far", self.progress.current, reason)

    # -- a revision's rollback

    @property
    def limits_rollback(self) -> bool:
        """Whether a ROLLBACK now undoes only the rows that the current revision has written."""
        undoes_ddl = self._has_savepoint and self._has_ddl_in_savepoint
        return (
            self.progress.current is not None
            and self._transaction.is_open
            and not self.is_closing()
            and not self.transactions.is_callers
            and not self.transactions.open.is_explicit
            # The schema would not match its version.
            and not (undoes_ddl and is_strict(self.tracker.dialect))
            # SQLAlchemy would end the caller's transaction, and the run would commit the next one.
            and not self.caller.may_be_dry_run
            and not (self.caller.is_after_bare_begin and self.uncommitted.has_earlier_writes)
        )

    @property
    def _has_savepoint(self) -> bool:
        return REVISION_SAVEPOINT in self._transaction.savepoints

    def _begin_as_sqlite(self) -> Steps[None]:
        if self.limits_rollback and not self._transaction.savepoints:
            yield f"SAVEPOINT {REVISION_SAVEPOINT}"
            self._has_ddl_in_savepoint = False

    def _roll_back_as_sqlite(self) -> Steps[None]:
        if self._transaction.savepoints:
            name = self._transaction.savepoints[0]
            while self._transaction.savepoints:  # names may repeat
                yield f"ROLLBACK TO {quoted(name)}"
                yield f"RELEASE {quoted(name)}"
            self.uncommitted.has_revision_writes = False
            self.uncommitted.revision_rows = set()
            yield from self._forget_schema(after_rollback=True)

    # -- statements

    def _run(self, statement: Statement, *, begins: bool) -> Steps[None]:
        if statement.kind is Kind.ROLLBACK and self.limits_rollback:
            return self._roll_back_as_sqlite()
        return super()._run(statement, begins=begins)

    def _begin(self) -> Steps[None]:
        if self.transactions.has_work:
            yield from self._begin_as_sqlite()
        yield from super()._begin()

    def _run_write(self, statement: Statement, *, begins: bool) -> Steps[None]:
        is_first_write = self.limits_rollback and not self.avoids_commit
        is_first_write &= not self._transaction.savepoints
        may_undo_work = is_first_write and self.transactions.open.must_be_kept
        if may_undo_work and _OR_ROLLBACK.match(statement.text):
            yield from self.commit_early("uses OR ROLLBACK")  # which no savepoint stops
        yield from super()._run_write(statement, begins=begins)

    def _prepare_write(self, *, is_undoable: bool) -> Steps[None]:
        if self.progress.current is not None:
            yield from self.tracker.suspend()
        if is_undoable:
            yield from self._begin_as_sqlite()

    def _note_rows(self, tables: set[str]) -> None:
        changes = self.uncommitted
        (changes.revision_rows if changes.has_revision_writes else changes.rows).update(tables)

    def _before_change(self, statement: Statement) -> Steps[None]:
        yield from super()._before_change(statement)
        self._has_ddl_in_savepoint |= statement.kind in (Kind.SCHEMA, Kind.PRAGMA)
