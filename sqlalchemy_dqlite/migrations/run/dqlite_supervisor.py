"""Supervises migrations for `dqlite://`: a run commits only where the program asks for that."""

from __future__ import annotations

from dqlite_dbapi.core.control import Steps

from .supervisor import MigrationSupervisor


class DqliteSupervisor(MigrationSupervisor):
    """Has one transaction for all revisions, which a rollback undoes whole, as on PostgreSQL."""

    def must_complete(self, *, is_callers: bool) -> bool:
        """Whether a revision has committed, or has rolled back without a `begin()`."""
        return self.transactions.has_committed or (self.caller.is_autobegun and not is_callers)

    def _prepare_write(self, *, is_undoable: bool) -> Steps[None]:
        yield from ()

    def _note_rows(self, tables: set[str]) -> None:
        self.uncommitted.rows |= tables
