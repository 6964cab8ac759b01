"""Shows a revision's other connections what they would see on SQLite, for `sqlite+dqlite://`.

The run commits for them, since the revision relies on SQLite's earlier commits. It does so as late
and as seldom as it can, since it may be a dry run: it answers most queries itself.
"""

from __future__ import annotations

import re

from alembic.util import CommandError

from dqlite_dbapi.core.control import Steps, begins_with_lock, may_change_data
from dqlite_dbapi.sql import Kind, Statement, single_tokens
from dqlite_dbapi.sql.names import scan

from .second_connections import REFLECTS, USE_BIND, SecondConnections
from .sqlite_supervisor import SqliteSupervisor

_READS = "reads through a second connection"
_WRITES = "writes through a second connection"
_COUNT_ALL = re.compile(r"\(\s*\*\s*\)")


class SqliteConnections(SecondConnections):
    """Commits for a revision's other connections, or answers their queries."""

    _supervisor: SqliteSupervisor

    def admit(self, statement: Statement, *, locks: bool, is_alike: bool) -> bool:
        """Commit for a statement if it needs that; return False if the run has to answer it."""
        supervisor = self._supervisor
        if statement.kind is Kind.BEGIN:
            self._admit_begin(statement)
        elif may_change_data(statement):
            return self._admit_write(statement)
        elif statement.is_read and supervisor.concerns_other_connections:
            self._run(supervisor.keys.read_schema())
            locks &= statement.pragma is None
            return self._admit_read(statement.text, locks=locks, is_alike=is_alike)
        return True

    def _admit_begin(self, statement: Statement) -> None:
        supervisor = self._supervisor
        needs_commit = begins_with_lock(statement) and supervisor.concerns_other_connections
        if needs_commit and not supervisor.commit_blocker:
            self._run(supervisor.commit_early("uses a second connection", for_writer=True))

    def _admit_write(self, statement: Statement) -> bool:
        supervisor = self._supervisor
        if supervisor.concerns_other_connections:
            if self._run(_already_exists(statement.text)):
                return False
            self._require_no_lost_update(statement.text)
            self._run(supervisor.commit_early(_WRITES, for_writer=True))
        supervisor.progress.wrote_elsewhere()
        return True

    def _admit_read(self, sql: str, *, locks: bool, is_alike: bool) -> bool:
        supervisor = self._supervisor
        changes = supervisor.uncommitted
        tables = self._tables_in(sql)
        if not (locks or self._is_stale(sql, tables, changes.rows)):
            changes.missed |= tables & changes.written
            self.warn(sql)
            return True

        # After a commit, later queries miss the revision's own writes, as they do on SQLite.
        is_free = not (supervisor.caller.is_atomic_on_sqlite or supervisor.avoids_commit)
        needs_rows = locks or tables & changes.rows & changes.written
        if (needs_rows and is_free) or not (is_alike or supervisor.commit_blocker):
            self._run(supervisor.commit_early(_READS, for_writer=locks))
            return True

        # If only DDL would have been committed, a query that does not need it can miss them too.
        changes.has_skipped_commit |= is_free
        own_rows = tables & changes.revision_rows
        needs_run = locks or tables & changes.rows or self._needs_ddl(sql, tables)
        if own_rows and changes.has_skipped_commit and not needs_run:
            changes.missed |= tables & changes.written
            self.warn(sql)
            return True

        for name in sorted(own_rows):
            self._warn_once(
                f"a second connection sees the changes to {name} in"
                f" '{supervisor.progress.current}', but on SQLite it gets the old rows: if"
                f" you need those, read them before the change; else {USE_BIND}"
            )
        return False

    def _require_no_lost_update(self, sql: str) -> None:
        """Fail the run if a write may replace its values by others that come from the old ones."""
        changes = self._supervisor.uncommitted
        names = scan(sql)
        if "REPLACE" in names.keywords or names.assigned & changes.assigned:
            self._refuse_write_after_reading(changes.missed & names.written)

    def _refuse_write_after_reading(self, tables: set[str]) -> None:
        if tables:
            names = ", ".join(sorted(tables))
            problem = f"has read old rows of {names} through a second connection, and then writes"
            hint = f"{USE_BIND}, or use that connection in an autocommit_block()"
            raise CommandError(self._supervisor.transactions.fail(problem, hint))

    # -- `raw_connection()`, whose queries the run cannot answer

    def admit_raw(self, statement: Statement, *, locks: bool) -> None:
        """Commit or warn before a statement. Where the run cannot commit, a write gets `Busy`."""
        supervisor = self._supervisor
        is_write = may_change_data(statement)
        if not supervisor.concerns_other_connections:
            if is_write:
                supervisor.progress.wrote_elsewhere()
            return

        self._run(supervisor.keys.read_schema())
        if not supervisor.commit_blocker:
            if is_write:
                self._refuse_write_after_reading(supervisor.uncommitted.missed_by_raw)
            if is_write or locks or begins_with_lock(statement):
                self._run(supervisor.commit_early(_WRITES, for_writer=True))
                if is_write:
                    supervisor.progress.wrote_elsewhere()
            elif statement.is_read and self._needs_commit_for_raw(statement.text):
                self._run(supervisor.commit_early(_READS))
        if statement.is_read:
            changes = supervisor.uncommitted  # which a commit has emptied
            changes.missed_by_raw |= self._tables_in(statement.text) & changes.written
            self.warn(statement.text)

    def _needs_commit_for_raw(self, sql: str) -> bool:
        supervisor = self._supervisor
        tables = self._tables_in(sql)
        needs_rows = bool(tables & supervisor.uncommitted.rows)
        if supervisor.avoids_commit:
            # A query that fails for lack of DDL gets another chance: see `commit_schema`.
            return needs_rows and not supervisor.caller.is_atomic_on_sqlite
        return needs_rows or self._needs_ddl(sql, tables)

    def note_busy(self) -> None:
        """Leave `Busy` to the revision: where the run cannot commit, SQLite would raise it too."""

    def commit_schema(self) -> None:
        """Commit if the run may, and has DDL that a query has missed."""
        supervisor = self._supervisor
        if not supervisor.commit_blocker and supervisor.uncommitted.has_ddl:
            self._run(supervisor.commit_early(_READS))

    def _needs_ddl(self, sql: str, tables: set[str]) -> bool:
        """Whether uncommitted DDL may change the result of a query of `tables`."""
        changes = self._supervisor.uncommitted
        if changes.has_ddl and REFLECTS.search(sql):
            return True
        changed = tables & changes.definitions
        if not changed:
            return False
        if not changed.isdisjoint(changes.replaced):
            return True

        # Only columns have come, gone or got another name.
        views = self._views
        texts = [sql, *(views[name] for name in tables & views.keys())]
        names = {each.name for text in texts for each in single_tokens(_COUNT_ALL.sub("", text))}
        return not names.isdisjoint({"*", "natural", *changes.columns})


def _already_exists(sql: str) -> Steps[bool]:
    """Whether this is a CREATE ... IF NOT EXISTS of something that exists."""
    match [token.name for token in single_tokens(sql) if token.upper != "UNIQUE"]:
        case ["create", kind, "if", "not", "exists", name, *_]:
            query = "SELECT 1 FROM sqlite_master WHERE type = ? AND name = ? COLLATE NOCASE"
            return bool((yield query, (kind, name)))
    return False
