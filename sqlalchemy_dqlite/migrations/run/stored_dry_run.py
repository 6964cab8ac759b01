"""Reports a rollback that comes too late: the run in its transaction has already committed.

Until that rollback, such a dry run makes the same calls as a real run, which needs the commit.
"""

from __future__ import annotations

import sys

from alembic.util import CommandError
from sqlalchemy import engine

from ...transactions.connection import Connection, Transaction
from ..common.committed_revisions import Progress
from ..common.log import log


class FinishedRun:
    """Watches the end of the transactions that a successful run leaves to env.py or its caller."""

    def __init__(
        self, connection: engine.Connection, begun_in: engine.Transaction | None, progress: Progress
    ) -> None:
        """`begun_in`: the transaction that was open when the run began."""
        self._connection = connection
        self._progress = progress
        self._outer_error = sys.exc_info()[1]
        self._open = connection.get_transaction()  # another one, if a revision has ended the first
        self._watched = [each for each in (begun_in, self._open) if isinstance(each, Transaction)]

    def watch(self) -> None:
        """Have the transactions call this object when they end without a commit."""
        for transaction in self._watched:
            transaction.migration = self
            if self._open is None and isinstance(self._connection, Connection):
                self._connection.ended_by_migration = transaction

    def roll_back(self) -> None:
        """Undo what is not committed. Raises `CommandError` if anything stays stored."""
        for transaction in self._watched:
            transaction.migration = None
        if self._open is not None and self._open.is_active:
            self._open.rollback()

        if sys.exc_info()[1] is not self._outer_error:  # the program is handling another error
            self.warn_if_stored()
        elif self._progress.has_stored:
            raise CommandError(self._describe())

    def warn_if_stored(self) -> None:
        """Log a warning if the transaction was given up, and a part of the run stays stored."""
        if self._progress.has_stored:
            log.warning("%s", self._describe())

    def _describe(self) -> str:
        progress = self._progress
        message = f"the rollback could not undo the migration: {progress.summary()}"
        if progress.first_commit is None:
            return message
        time, cause = progress.first_commit
        return (
            f"{message}. The run had to commit, since {cause}. To get the earlier data back, use"
            f" `dqlite-py restore URL FILE --at {time}`. Try such a migration on a copy"
        )
