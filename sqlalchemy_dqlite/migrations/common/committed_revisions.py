"""Tracks which revisions of a run are committed, for error messages."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.names import scan


@dataclass
class Uncommitted:
    """The tables and views that the open transaction has changed, by their folded names."""

    rows: set[str] = field(default_factory=set)
    #: With the dialects named `sqlite`: rows that SQLite would not have committed yet either.
    revision_rows: set[str] = field(default_factory=set)
    #: Those of both that INSERT, UPDATE or DELETE has changed, and not only DDL or a batch.
    written: set[str] = field(default_factory=set)
    assigned: set[str] = field(default_factory=set)  #: the columns that an UPDATE has set
    #: Those of `written` whose old rows a second connection has read; and a raw one.
    missed: set[str] = field(default_factory=set)
    missed_by_raw: set[str] = field(default_factory=set)
    definitions: set[str] = field(default_factory=set)
    #: Those of `definitions` that have changed in more than their `columns`.
    replaced: set[str] = field(default_factory=set)
    columns: set[str] = field(default_factory=set)  #: that were added, dropped or renamed
    has_ddl: bool = False
    #: Whether the run has answered a query of a second connection, instead of committing its DDL.
    has_skipped_commit: bool = False
    #: Whether a rollback on a SQLite file would undo writes of this revision; and earlier ones.
    has_revision_writes: bool = False
    has_earlier_writes: bool = False

    def note_ddl(self, sql: str) -> None:
        """Record a statement that changes the schema."""
        tables = scan(sql).written
        columns = _altered_columns(sql)
        self.has_ddl = True
        self.definitions |= tables
        self.columns.update(columns)
        if not columns:
            self.replaced |= tables

    def commit_on_sqlite(self) -> None:
        """Record that SQLite would commit here, unless a transaction spans the revisions."""
        self.rows |= self.revision_rows
        self.has_revision_writes = False
        if not self.has_earlier_writes:
            self.revision_rows = set()


def _altered_columns(sql: str) -> list[str]:
    """Return the names of the column that an ALTER TABLE adds, drops or renames, if any."""
    match [token.name for token in single_tokens(sql) if token.upper != "COLUMN"]:
        case ["alter", "table", _, "add" | "drop", name, *_] if name != "constraint":
            return [name]
        case ["alter", "table", _, "rename", old, "to", new, *_]:
            return [old, new]
    return []


class FirstCommit(NamedTuple):
    """The first commit that a run has made before its end."""

    time: str  #: just before it, by the leader's clock, as `dqlite-py restore --at` accepts it
    cause: str  #: what a revision did


class Progress:
    """Records which of a connection's revisions are pending, committed or rolled back."""

    def __init__(self) -> None:
        self.current: str | None = None  #: the revision that is running
        self.pending: list[str] = []  #: finished revisions that wait for a commit
        self.lost: list[str] = []  #: finished revisions that were rolled back
        self.is_commit_unknown = False
        self.first_commit: FirstCommit | None = None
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

    def wrote_elsewhere(self) -> None:
        """Record that the current revision changes the database through another connection."""
        self._partly_stored = self.current or self._partly_stored

    def end(self) -> None:
        """Record that the current revision has ended, and has written its version."""
        if self.current is not None and self._has_current_written:
            self.pending.append(self.current)
        elif self.current is not None:  # in autocommit mode
            self._last_stored = self.current
            self._partly_stored = None
        self.current = None
        self._has_current_written = False

    def committed(self) -> None:
        """Record a commit."""
        if self.pending:
            self._last_stored = self.pending[-1]
            self._partly_stored = None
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
