"""Switches foreign keys off for a migration's transactions, and checks them before each commit."""

from __future__ import annotations

from collections.abc import Hashable

from sqlalchemy.engine import Dialect

from dqlite_dbapi.core.control import Control, Steps
from dqlite_dbapi.errors import IntegrityError
from dqlite_dbapi.sql import Kind, Statement
from dqlite_dbapi.sql.names import scan
from dqlite_dbapi.util.log_once import warn_once

from ..common.committed_revisions import Progress
from ..common.log import log
from ..common.strict_mode import OPT_OUT, is_strict, refuse
from .affected_tables import Effects, Schema
from .foreign_key_check import OrphanCheck
from .reparenting_check import ReparentingCheck


def picks_its_rows(statement: Statement) -> bool:
    """Return False for DDL, for REPLACE, and for a DELETE of all rows."""
    words = scan(statement.text).keywords
    is_emptying = statement.verb == "DELETE" and "WHERE" not in words
    return statement.kind is Kind.WRITE and "REPLACE" not in words and not is_emptying


class ForeignKeyGuard:
    """A connection's `PRAGMA foreign_keys`, and the checks that replace it while it is off."""

    def __init__(self, control: Control, dialect: Dialect, progress: Progress) -> None:
        self._control = control
        self._dialect = dialect
        self._progress = progress
        self.are_enforced: bool | None = None  #: outside of migrations; None until `read_setting`
        self.are_wanted = False  #: between the migration's transactions
        self.are_on = False  #: the current value, first read from the server
        #: A revision's PRAGMA that differs from `are_enforced`; and that of an earlier revision,
        #: unless the current one has its own.
        self._last_pragma: bool | None = None
        self._inherited: bool | None = None
        self._warned: set[Hashable] = set()  # in the current revision
        self.orphans = OrphanCheck()
        self.parents = ReparentingCheck(control)  #: for the open transaction
        self.schema: Schema | None = None  #: None until `read_schema`, and after DDL

    def read_setting(self) -> Steps[None]:
        """Ask whether the connection enforces foreign keys, unless that is known."""
        if self.are_enforced is None:
            is_on = (yield "PRAGMA foreign_keys") == [(1,)]
            self.are_enforced = is_on
            self.are_on = is_on
            self.are_wanted = is_on

    def switch(self, *, on: bool) -> Steps[None]:
        """Set `PRAGMA foreign_keys`. No transaction may be open."""
        if on != self.are_on:
            self.are_on = on
            yield from self._control.set_pragma(f"PRAGMA foreign_keys = {on:d}")

    def note_pragma(self, *, is_ignored_by_sqlite: bool) -> None:
        """Record that a revision has set `are_wanted`. Only an OFF counts if SQLite ignores it."""
        is_void = self.are_wanted == self.are_enforced or (self.are_wanted and is_ignored_by_sqlite)
        self._last_pragma = None if is_void else self.are_wanted
        self._inherited = None

    def begin_revision(self) -> None:
        """Check keys as if the revision ran alone, but remember the PRAGMA of an earlier one."""
        self.are_wanted = bool(self.are_enforced)
        self._inherited = self._last_pragma
        self._warned.clear()

    def end_run(self) -> None:
        """Forget the PRAGMAs of a run's revisions."""
        self._last_pragma = None
        self.begin_revision()

    @property
    def are_required(self) -> bool:
        """Whether a commit within the current revision must leave no orphans."""
        return bool(self.are_enforced and self.are_wanted and self._inherited is None)

    def are_wanted_for(self, statement: Statement) -> Steps[bool]:
        """Return whether keys are to be on for a statement in autocommit mode.

        After an earlier revision's PRAGMA, they are on if this revision runs alone and off if it
        does not, or the other way round. Only a statement that picks its rows then cascades.
        """
        if self._inherited is None:
            return self.are_wanted
        if statement.kind is not Kind.WRITE:
            return False
        if not (yield from self.read_schema()).may_cascade(statement.text):
            return False

        cascades = picks_its_rows(statement)
        is_emptying = statement.verb == "DELETE" and not cascades
        if cascades != self._inherited or is_emptying:
            self._warn_of_cascade(runs=cascades)
        return cascades

    def _warn_of_cascade(self, *, runs: bool) -> None:
        warn_once(
            log.name,
            "ON DELETE and ON UPDATE %s for a statement of '%s', after an earlier revision has"
            " switched foreign keys %s: to choose, set PRAGMA foreign_keys in this revision",
            "run" if runs else "do not run",
            self._progress.current,
            "on" if self._inherited else "off",
            key="cascade",
            seen=self._warned,
        )

    def read_schema(self) -> Steps[Schema]:
        """Return the schema as the open transaction sees it."""
        if self.schema is None:
            schema = Schema()
            yield from schema.read(has_temp=self._control.has_temp_schema)
            self.schema = schema
        return self.schema

    def before_change(self, schema: Schema, effects: Effects, *, is_write: bool) -> Steps[None]:
        """Record what a statement is about to change while keys are off."""
        yield from self.orphans.before(schema, effects, is_strict=bool(self.are_enforced))
        if is_write:
            # REPLACE names its key, so after an earlier OFF the children are meant to stay.
            is_exempt = self._inherited is False and "REPLACE" in effects.words
            wants_keys = self.are_wanted and not is_exempt
            yield from self.parents.before_write(schema, effects, wants_keys=wants_keys)

    def before_commit(self, *, checks_orphans: bool = True) -> Steps[None]:
        """Raise `IntegrityError`, or warn, if rows have another parent than before, or none."""
        if self.parents.is_due:
            schema = yield from self.read_schema()
            if rows := (yield from self.parents.run(schema)):
                self._refuse(
                    f"{rows}: a key is used again, and ON DELETE and ON UPDATE do not run in a"
                    " migration. Have the revision delete or update these rows, or change the"
                    " parent in op.get_context().autocommit_block(), where cascades run",
                    "if the new parent is intended, run PRAGMA foreign_keys=OFF in the revision"
                    " first",
                )

        if checks_orphans and self.orphans.is_due:
            schema = yield from self.read_schema()
            dangling = self.orphans.keys_to_dropped_tables(schema)
            if broken := (yield from self.orphans.run(schema, is_strict=bool(self.are_enforced))):
                self._refuse(
                    broken,
                    "have the revision repair or delete these rows (ON DELETE CASCADE does not run"
                    " in it), or connect with foreign keys off",
                )
            elif dangling:
                self._refuse(dangling, "drop that key or its table too, in the same revision")

    def after_transaction(self) -> None:
        """Discard what holds for one transaction only."""
        self.schema = None
        self.parents = ReparentingCheck(self._control)

    def _refuse(self, problem: str, hint: str) -> None:
        if is_strict(self._dialect):
            raise IntegrityError(problem, hint=f"{self._progress.summary()}; {hint}. {OPT_OUT}")
        refuse(self._dialect, problem, hint)  # which only warns now
