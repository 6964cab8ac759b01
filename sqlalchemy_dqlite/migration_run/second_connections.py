"""Decides what happens when a revision uses another connection to the database of its run.

That connection can neither write nor see the run's changes until the run commits. With the dialects
named `sqlite` the run then commits, since the revision relies on SQLite's earlier commits.
"""

from __future__ import annotations

from collections.abc import Callable

from alembic.util import CommandError

from dqlite_dbapi.core.supervision import Steps
from dqlite_dbapi.core.transaction import may_change_data
from dqlite_dbapi.sql import Kind, Statement

from ..schema_changes.log import log
from .supervisor import MigrationSupervisor

_USE_BIND = "use op.get_bind(), as in Session(bind=op.get_bind())"
_CATALOGS = ("sqlite_master", "sqlite_schema", "sqlite_sequence", "pragma_")


class SecondConnections:
    """Serves the other connections of one run. `run` carries out steps on the run's own."""

    def __init__(self, supervisor: MigrationSupervisor, run: Callable[[Steps[None]], None]) -> None:
        self._supervisor = supervisor
        self._run = run
        self._warned_of: set[str] = set()

    def admit(self, statement: Statement | None) -> None:
        """Commit, warn or raise `CommandError` before a statement; None: any may follow."""
        if self._supervisor.concerns_other_connections:
            self._run(self._admit(statement))

    def _admit(self, statement: Statement | None) -> Steps[None]:
        supervisor = self._supervisor
        if statement is None or statement.kind is Kind.BEGIN:
            if supervisor.is_like_sqlite and supervisor.obstacle_to_commit is None:
                yield from supervisor.commit_early("uses a second connection", for_writer=True)
            else:
                self.warn()
        elif statement.is_read:
            yield from self._admit_read(statement)
        elif may_change_data(statement) and supervisor.is_like_sqlite:
            yield from supervisor.commit_early(
                "writes through a second connection", for_writer=True
            )
        elif may_change_data(statement):  # it gets `Busy`, which the revision might swallow
            supervisor.fail("could not write through a second connection", _USE_BIND)

    def _admit_read(self, statement: Statement) -> Steps[None]:
        supervisor, unseen = self._supervisor, self._supervisor.uncommitted
        names = (yield from supervisor.read_schema()).names_in(statement.text)
        if supervisor.is_like_sqlite:
            reflects = statement.pragma or any(name.startswith(_CATALOGS) for name in names)
            # Without the commit, a new column or table causes an error, but no old rows.
            is_altered = names & unseen.definitions and supervisor.obstacle_to_commit is None
            if names & unseen.rows or is_altered or (reflects and unseen.has_ddl):
                yield from supervisor.commit_early("reads through a second connection")
            elif names & (unseen.revisions_rows | unseen.definitions):
                self.warn()
        elif statement.pragma is None and (tables := ", ".join(sorted(names & unseen.rows))):
            raise CommandError(
                supervisor.fail(
                    f"would read old rows of {tables} through a second connection",
                    f"{_USE_BIND}, or use sqlite+dqlite:// for revisions written for SQLite",
                )
            )
        else:
            self.warn()

    def warn(self, who: str = "a second connection") -> None:
        """Log once that `who` misses the run's changes, if it has any. Any thread may call this."""
        unseen = self._supervisor.uncommitted
        if (unseen.rows or unseen.revisions_rows or unseen.has_ddl) and who not in self._warned_of:
            self._warned_of.add(who)
            message = "%s does not see what the migration has changed so far: in a revision, %s"
            log.warning(message, who, _USE_BIND)
