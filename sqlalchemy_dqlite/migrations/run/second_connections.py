"""Decides what happens when a revision uses another connection to the database of its run.

That connection can neither write nor see the run's changes until the run commits. With `dqlite://`
the run then fails. `sqlite_connections` has the rules for `sqlite+dqlite://`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable
from typing import Any

from alembic.util import CommandError

from dqlite_dbapi.core.control import Steps, may_change_data
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.names import tables_in
from dqlite_dbapi.util.log_once import warn_once

from ..common.log import log
from .supervisor import MigrationSupervisor

USE_BIND = "use op.get_bind(), as in Session(bind=op.get_bind())"
REFLECTS = re.compile(
    r"\b(sqlite_(master|schema|sequence)|pragma[\s_]+(\S+\.)?(table|index|foreign_key|user)_)",
    re.IGNORECASE,
)


class SecondConnections:
    """Handles a revision's other connections. `run` executes steps on the run's connection."""

    def __init__(self, supervisor: MigrationSupervisor, run: Callable[[Steps[Any]], Any]) -> None:
        self._supervisor = supervisor
        self._run = run
        self._logged: set[Hashable] = set()

    def admit(self, statement: Statement, *, locks: bool, is_alike: bool) -> bool:
        """Commit, warn or raise `CommandError` before a statement that SQLAlchemy sends.

        Returns False if the run has to answer it instead. `locks`: a query takes the write lock.
        `is_alike`: a query has the same meaning on the run's connection.
        """
        supervisor = self._supervisor
        is_write = may_change_data(statement)
        if not supervisor.concerns_other_connections:
            if is_write:
                supervisor.progress.wrote_elsewhere()
        elif is_write:  # it gets `Busy`, which the revision might swallow
            self.note_busy()
        elif statement.is_read:
            self._run(supervisor.keys.read_schema())
            self._require_committed_rows(statement.text)
        return True

    def admit_raw(self, statement: Statement, *, locks: bool) -> None:
        """Do the same for a `raw_connection()`, whose queries the run cannot answer."""
        supervisor = self._supervisor
        if supervisor.concerns_other_connections:
            if statement.is_read:
                self._run(supervisor.keys.read_schema())
                self._require_committed_rows(statement.text)
        elif may_change_data(statement):
            supervisor.progress.wrote_elsewhere()

    def note_busy(self) -> None:
        """Fail the run if its write lock is why a second connection cannot write."""
        supervisor = self._supervisor
        if supervisor.concerns_other_connections:
            supervisor.transactions.fail("could not write through a second connection", USE_BIND)

    def commit_schema(self) -> None:
        """Commit if the run may, and has DDL that a query has missed. Here it never may."""

    def _require_committed_rows(self, sql: str) -> None:
        """Fail the run if a query would get old rows."""
        supervisor = self._supervisor
        if names := ", ".join(sorted(self._tables_in(sql) & supervisor.uncommitted.rows)):
            problem = f"would read old rows of {names} through a second connection"
            hint = f"{USE_BIND}, or use sqlite+dqlite:// for revisions written for SQLite"
            raise CommandError(supervisor.transactions.fail(problem, hint))
        self.warn(sql)

    # -- what a query depends on

    @property
    def _views(self) -> dict[str, str]:
        schema = self._supervisor.keys.schema
        return schema.views if schema else {}

    def _tables_in(self, sql: str) -> set[str]:
        return tables_in(sql, self._views)

    def _is_stale(self, sql: str, tables: set[str], rows: set[str]) -> bool:
        """Whether a query of `tables` would miss changes to the schema or the tables `rows`."""
        changes = self._supervisor.uncommitted
        is_changed = tables & (rows | changes.definitions)
        return bool(is_changed or (changes.has_ddl and REFLECTS.search(sql)))

    def warn(self, sql: str, who: str = "a second connection") -> None:
        """Log once if a statement of `who` misses changes of the run. Any thread may call this."""
        changes = self._supervisor.uncommitted
        if self._is_stale(sql, self._tables_in(sql), changes.rows | changes.revision_rows):
            problem = "does not see what the migration has changed so far"
            self._warn_once(f"{who} {problem}: in a revision, {USE_BIND}")

    def _warn_once(self, message: str) -> None:
        warn_once(log.name, "%s", message, seen=self._logged)
