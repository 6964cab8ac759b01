"""Switches foreign keys in a script from `--sql`, as an online run would.

They are off, so that a rebuild keeps the rows that refer to its table. Only a revision's own
statements in an `autocommit_block()` follow the URL and the revision's PRAGMA.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi import Error
from dqlite_dbapi.sql import Kind, Statement, classify, split

from .foreign_keys import picks_its_rows

_OFF = "PRAGMA foreign_keys = OFF"
_ON = "PRAGMA foreign_keys = ON"
_MAY_END = frozenset({Kind.COMMIT, Kind.ROLLBACK, Kind.RELEASE})


class OfflineKeys:
    """Writes `PRAGMA foreign_keys` wherever the next statement needs another value."""

    def __init__(self, write: Callable[[str], None], *, option: bool | None, default: bool) -> None:
        """`write` adds a statement to the script.

        `option`: `foreign_keys` in the URL. `default`: whether keys are on without it.
        """
        self.is_in_block = False  #: whether an `autocommit_block()` is being written
        self._write = write
        self._current: str | None = None  # the PRAGMA in effect, if that is known
        self._final = _OFF if option is False else _ON
        self._usual = self._final if option or default else _OFF
        self._requested: str | None = None  # by the current revision
        self._is_unclear = False  # whether an earlier revision has asked for an unusual value

    def switch_off(self) -> None:
        """Switch keys off. No transaction may be open."""
        self._switch(_OFF)

    def restore(self) -> None:
        """End the script with the URL's option, or else with the members' default."""
        self._switch(self._final)

    def begin_revision(self) -> None:
        """Forget the PRAGMA of the last revision, as `ForeignKeyGuard` does."""
        if self._requested is not None:
            self._is_unclear = (self._requested == _OFF) != (self._usual == _OFF)
        self._requested = None

    def pass_on(self, sql: str, terminator: str) -> list[str]:
        """Return what to write for a revision's own SQL, with the PRAGMAs that it needs."""
        if not (self.is_in_block or "foreign_keys" in sql.lower()):
            return [sql]
        statements = []
        with suppress(Error):
            statements = [classify(text) for text in split(sql)]

        lines = []
        for statement in statements:
            pragma = statement.pragma
            if pragma is not None and pragma.name == "foreign_keys" and pragma.value is not None:
                self._requested = _ON if pragma.is_on else _OFF
                continue
            if self.is_in_block and (needed := self._needed_by(statement)) not in (
                None,
                self._current,
            ):
                self._current = needed
                lines.append(f"{needed}{terminator}")
            lines.append(statement.text + terminator)
            if statement.kind in _MAY_END:  # SQLite has ignored the PRAGMAs in that transaction
                self._current = None

        is_unchanged = lines == [each.text + terminator for each in statements]
        return [sql] if is_unchanged else lines

    def _needed_by(self, statement: Statement) -> str | None:
        """Return the PRAGMA for a statement in a block; None if either value will do."""
        if statement.kind in (Kind.BEGIN, Kind.SAVEPOINT):
            return _OFF
        if statement.written is None:
            return None
        if self._requested is None and self._is_unclear:
            return _ON if picks_its_rows(statement) else _OFF
        return self._requested or self._usual

    def _switch(self, pragma: str) -> None:
        if pragma != self._current:
            self._current = pragma
            self._write(pragma)
