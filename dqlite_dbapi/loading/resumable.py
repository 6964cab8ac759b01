"""Applies the transactions of a load exactly once, and resumes a load that was interrupted.

Each transaction also records the progress in a table of the target. If the response to a COMMIT is
lost, the next transaction reads there whether it was applied. The answer is final: the reader holds
the write lock, and the Raft log is ordered, so that the older COMMIT cannot be applied later.

`loading.rows` loads databases and scripts with this, and `cli.csv_load` CSV files.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from dqlite_dbapi.core.batch.executemany import execute_many
from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.rows import RowBuffer
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.backoff import Retries, draw
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.sql.statement import Kind, lookup
from dqlite_dbapi.util.escaping import get_logger

_log = get_logger("dqlite_dbapi.load")
_BEGIN = lookup("BEGIN IMMEDIATE")
_HAS_TABLE = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
#: Rows of the source that are read before other tasks of the event loop may run.
YIELD_EVERY = 1000
#: Seconds for which a transaction is retried after its first failure.
DEADLINE = 60.0


class LoadState(NamedTuple):
    """The progress of a load: the number of items that were read, and a hash of them."""

    position: int
    digest: str


START = LoadState(0, "")


class StateTable(NamedTuple):
    """Where a load records its progress: the row of `table` that belongs to `key`.

    `read` takes the key as parameters and gives a `LoadState`; `write` takes one and the key.
    """

    table: str
    read: str
    write: str
    key: tuple[str, ...] = ()


class ResumableLoad:
    """The transactions of one load. It needs a connection of its own, with autocommit."""

    def __init__(
        self,
        executor: Executor,
        record: StateTable,
        conflict: Callable[[], Exception],
        deadline: float = DEADLINE,
    ) -> None:
        """`conflict` makes the error for a record that another load has changed."""
        self.executor = executor
        # The time of an index, a count or a check follows from the data. So `timeout` only limits
        # how long the leader may fail to confirm that a statement is running.
        executor.is_timeout_set = False
        executor.long_kinds |= {Kind.READ, Kind.WRITE, Kind.PRAGMA}
        self._record = record
        self._conflict = conflict
        self._deadline = deadline
        #: The state that this load last committed; None while there is no record.
        self._committed: LoadState | None = None

    @property
    def state(self) -> LoadState:
        """The progress that is certainly committed."""
        return self._committed or START

    def recorded(self) -> Flow[LoadState | None]:
        """Read the progress from the target. Return None if it has no record of this load."""
        record = self._record
        if not (yield from self.query(_HAS_TABLE, (record.table,))):
            return None
        rows = yield from self.query(record.read, record.key)
        return LoadState(*rows[0]) if rows else None

    def resume(self, state: LoadState) -> None:
        """Continue from the recorded `state`."""
        self._committed = state

    def advance(
        self,
        job: Callable[[], Flow[LoadState | None]],
        prepare_retry: Callable[[], Flow[None]] | None = None,
    ) -> Flow[None]:
        """Apply `job` exactly once, and record the state that it returns; None if it removes that.

        Raises the error of `conflict` if another load has changed the record.
        """
        attempted: list[LoadState | None] = []

        def unless_applied() -> Flow[LoadState | None]:
            stored = yield from self.recorded()
            if stored in attempted:
                return stored  # that attempt was applied; only its response was lost
            if stored != self._committed:
                raise self._conflict()

            state = yield from job()
            if state is not None:
                yield from self.execute(self._record.write, (*state, *self._record.key))
            attempted.append(state)
            return state

        self._committed = yield from self.transaction(unless_applied, prepare_retry)

    def transaction[T](
        self, job: Callable[[], Flow[T]], prepare_retry: Callable[[], Flow[None]] | None = None
    ) -> Flow[T]:
        """Run `job` in a write transaction, and repeat it until it is certainly committed.

        `job` must first check what is done already, as it may run again after an unknown outcome.
        `prepare_retry` runs before each repetition, without the write lock.
        """
        executor = self.executor
        attempts = None
        while True:
            try:
                yield from executor.execute(_BEGIN, ())
                value = yield from job()
                yield from executor.commit()
                return value
            except Error as error:
                yield from executor.rollback()
                now = time.monotonic
                attempts = attempts or Retries(now() + self._deadline, now, draw)
                pause = attempts.pause(error, is_harmless=True)
                if pause is None:
                    raise
                _log.info("retrying a transaction after: %s", error.details)
            yield Sleep(pause)
            if prepare_retry is not None:
                yield from prepare_retry()

    def execute(self, sql: str, params: Sequence[Any] = ()) -> Flow[None]:
        """Run a statement that gives no rows."""
        yield from self.executor.execute(lookup(sql), params)

    def execute_many(self, sql: str, rows: Sequence[Sequence[Any]]) -> Flow[None]:
        """Run a statement once for each row."""
        yield from execute_many(self.executor, lookup(sql), rows)

    def query(self, sql: str, params: Sequence[Any] = ()) -> Flow[list[Any]]:
        """Run a statement, and return all of its rows."""
        reply = yield from self.executor.execute(lookup(sql), params)
        if not isinstance(reply, RowBuffer):
            return []
        yield from self.executor.stream.read_rest(reply)
        return reply.take_all()
