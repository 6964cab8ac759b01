"""Decides what happens when a revision uses another connection to the database of its run.

That connection can neither write nor see the run's changes until the run commits. With the dialects
named `sqlite` the run then commits, since the revision relies on SQLite's earlier commits. But it
never commits rows that a rollback could undo on SQLite: it answers a query itself instead.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from alembic.util import CommandError

from dqlite_dbapi.core.statement_hooks import Steps
from dqlite_dbapi.core.transaction import may_change_data
from dqlite_dbapi.sql import Kind, classify, single_tokens
from dqlite_dbapi.sql.identifiers import fold, tables_in

from ..schema_changes.log import log
from .transaction_control import MigrationSupervisor

_USE_BIND = "use op.get_bind(), as in Session(bind=op.get_bind())"
_REFLECTS = re.compile(
    r"\b(sqlite_(master|schema|sequence)|pragma[\s_]+(\S+\.)?(table|index|foreign_key|user)_)",
    re.IGNORECASE,
)


class SecondConnections:
    """Handles a revision's other connections. `run` executes steps on the run's connection."""

    def __init__(
        self, supervisor: MigrationSupervisor, run: Callable[[Steps[Any]], Any], version_table: str
    ) -> None:
        self._version_table = fold(version_table)
        self._supervisor = supervisor
        self._run = run
        self._logged: set[str] = set()

    def admit(self, sql: str | None, locks: bool) -> bool:
        """Commit, warn or raise `CommandError` before a statement; None: any may follow.

        Returns False if the run has to answer it instead. `locks`: it takes the write lock.
        """
        supervisor = self._supervisor
        if not supervisor.concerns_other_connections:
            return True
        statement = None if sql is None else classify(sql)
        if statement is None or statement.kind is Kind.BEGIN:
            # We cannot answer unknown queries, which on SQLite would see the earlier revisions.
            is_atomic = supervisor.is_atomic_on_sqlite or supervisor.may_be_dry_run
            rows = supervisor.uncommitted.rows - {self._version_table}
            needs_rows = sql is None and rows and not is_atomic
            if supervisor.is_like_sqlite and (needs_rows or not supervisor.commit_blocker):
                self._run(supervisor.commit_early("uses a second connection", for_writer=True))
            else:
                self.warn(sql)
        elif statement.is_read:
            return self._admit_read(statement.text, locks=locks and statement.pragma is None)
        elif may_change_data(statement) and supervisor.is_like_sqlite:
            if supervisor.commit_blocker and self._run(_already_exists(statement.text)):
                return False
            reason = "writes through a second connection"
            self._run(supervisor.commit_early(reason, for_writer=True))
        elif may_change_data(statement):  # it gets `Busy`, which the revision might swallow
            supervisor.fail("could not write through a second connection", _USE_BIND)
        return True

    def _admit_read(self, sql: str, *, locks: bool) -> bool:
        supervisor, changes = self._supervisor, self._supervisor.uncommitted
        self._run(supervisor.keys.read_schema())
        tables = self._tables_in(sql)
        if supervisor.is_like_sqlite and (locks or self._is_stale(sql, tables, changes.rows)):
            if supervisor.is_atomic_on_sqlite or supervisor.commit_blocker:
                for name in sorted(tables & changes.revision_rows):
                    self._warn_once(
                        f"a second connection sees the changes to {name} in"
                        f" '{supervisor.progress.current}', but on SQLite it gets the old rows: if"
                        f" you need those, read them before the change; else {_USE_BIND}"
                    )
                return False
            reason = "reads through a second connection"
            self._run(supervisor.commit_early(reason, for_writer=locks))
        elif names := ", ".join(sorted(tables & changes.rows)):
            problem = f"would read old rows of {names} through a second connection"
            hint = f"{_USE_BIND}, or use sqlite+dqlite:// for revisions written for SQLite"
            raise CommandError(supervisor.fail(problem, hint))
        self.warn(sql)
        return True

    def _tables_in(self, sql: str) -> set[str]:
        schema = self._supervisor.keys.schema
        return tables_in(sql, schema.views if schema else {})

    def _is_stale(self, sql: str, tables: set[str], rows: set[str]) -> bool:
        """Whether a query of `tables` would miss changes to the schema or the tables `rows`."""
        changes = self._supervisor.uncommitted
        is_changed = tables & (rows | changes.definitions)
        return bool(is_changed or (changes.has_ddl and _REFLECTS.search(sql)))

    def warn(self, sql: str | None, who: str = "a second connection") -> None:
        """Log once if a statement of `who` misses changes of the run. Any thread may call this."""
        changes = self._supervisor.uncommitted
        rows = changes.rows | changes.revision_rows
        if rows if sql is None else self._is_stale(sql, self._tables_in(sql), rows):
            problem = "does not see what the migration has changed so far"
            self._warn_once(f"{who} {problem}: in a revision, {_USE_BIND}")

    def _warn_once(self, message: str) -> None:
        if message not in self._logged:
            self._logged.add(message)
            log.warning("%s", message)


def _already_exists(sql: str) -> Steps[bool]:
    """Whether this is a CREATE ... IF NOT EXISTS of something that exists."""
    match [token.name for token in single_tokens(sql) if token.upper != "UNIQUE"]:
        case ["create", kind, "if", "not", "exists", name, *_]:
            query = "SELECT 1 FROM sqlite_master WHERE type = ? AND name = ? COLLATE NOCASE"
            return bool((yield query, (kind, name)))
    return False
