"""Tracks which revisions of a run are committed, for error messages."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Uncommitted:
    """The tables and views that the open transaction has changed, by their folded names."""

    rows: set[str] = field(default_factory=set)
    #: With the dialects named `sqlite`: rows that SQLite would not have committed yet either.
    revision_rows: set[str] = field(default_factory=set)
    definitions: set[str] = field(default_factory=set)
    has_ddl: bool = False
    #: Whether a rollback on a SQLite file would undo writes of this revision; and earlier ones.
    has_revision_writes: bool = False
    has_earlier_writes: bool = False

    def commit_on_sqlite(self) -> None:
        """Record that SQLite would commit here, unless a transaction spans the revisions."""
        self.rows |= self.revision_rows
        self.has_revision_writes = False
        if not self.has_earlier_writes:
            self.revision_rows = set()


class Progress:
    """Records which of a connection's revisions are pending, committed or rolled back."""

    def __init__(self) -> None:
        self.current: str | None = None  #: the revision that is running
        self.pending: list[str] = []  #: finished revisions that wait for a commit
        self.lost: list[str] = []  #: finished revisions that were rolled back
        self.is_commit_unknown = False
        self._last_stored: str | None = None
        self._has_current_written = False  # in the open transaction
        self._partly_stored: str | None = None

    def begin(self, revision: str) -> None:
        """Record that a revision begins."""
        self.current = revision
        self._has_current_written = False

    def wrote(self) -> None:
        """Record that a statement has changed the database."""
        self._has_current_written = self.current is not None

    def end(self) -> None:
        """Record that the current revision has ended, and has written its version."""
        if self.current is not None and self._has_current_written:
            self.pending.append(self.current)
        elif self.current is not None:  # in autocommit mode
            self._last_stored, self._partly_stored = self.current, None
        self.current = None
        self._has_current_written = False

    def committed(self) -> None:
        """Record a commit."""
        if self.pending:
            self._last_stored, self._partly_stored = self.pending[-1], None
        self.pending = []
        if self._has_current_written:
            self._partly_stored = self.current
        self._has_current_written = False

    def rolled_back(self) -> None:
        """Record a rollback."""
        self.lost += self.pending
        self.pending = []
        self._has_current_written = False

    @property
    def has_stored(self) -> bool:
        """Whether anything is stored, or may be."""
        return bool(self._last_stored or self._partly_stored or self.is_commit_unknown)

    def summary(self) -> str:
        """Say what stays in the database if the open transaction is rolled back."""
        parts = []
        if self._last_stored is not None:
            parts.append(f"the revisions up to '{self._last_stored}' are stored")
        if self._partly_stored is not None:
            parts.append(
                f"a part of '{self._partly_stored}' is stored, and the next run repeats that"
                " revision from its start"
            )
        if self.is_commit_unknown:
            parts.append("the last commit may have been applied: check with `alembic current`")
        return "; ".join(parts) or "nothing was migrated"
