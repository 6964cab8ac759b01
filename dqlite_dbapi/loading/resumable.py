"""Applies the batches of a load exactly once, and resumes a load that was interrupted.

Each batch is a transaction, which also records the progress in a table of the target. If the
response to a COMMIT is lost, the next transaction reads there whether the batch was applied. The
answer is final: the reader holds the write lock, and the Raft log is ordered, so that the older
COMMIT cannot be applied later.

`loading.restore` loads databases and scripts with this, and `cli.csv_load` CSV files.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from dqlite_dbapi.core.batch.executemany import execute_many
from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.rows import RowBuffer
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.backoff import Retries, draw
from dqlite_dbapi.protocol.effects import Flow, Sleep
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.util.escaping import get_logger

T = TypeVar("T")
_log = get_logger("dqlite_dbapi.load")
_BEGIN = lookup("BEGIN IMMEDIATE")
_HAS_TABLE = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
#: Rows of the source that are read before other tasks of the event loop may run.
YIELD_EVERY = 1000
#: Seconds that one transaction may take, with failovers.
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


class HashingReader(Protocol):
    """Reads the items of a source in the same order each time, and hashes them."""

    @property
    def state(self) -> LoadState:
        """The progress after all items that were read so far."""

    def skip(self, count: int) -> int:
        """Read up to `count` items without using them, and return how many there were."""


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
        self._executor = executor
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

    def resume(self, reader: HashingReader, state: LoadState) -> Flow[bool]:
        """Skip the items up to the recorded `state`. Return False if the source has changed."""
        while (missing := state.position - reader.state.position) > 0:
            if not reader.skip(min(YIELD_EVERY, missing)):
                break
            yield Sleep(0)  # lets other tasks run
        self._committed = state
        return reader.state == state

    def advance(self, state: LoadState | None, job: Callable[[], Flow[None]]) -> Flow[None]:
        """Apply `job` exactly once, and record `state` with it. For None, `job` removes the record.

        Raises the error of `conflict` if another load has changed the record.
        """

        def unless_applied() -> Flow[None]:
            stored = yield from self.recorded()
            if stored == state:
                return  # the last attempt was applied; only its response was lost
            if stored != self._committed:
                raise self._conflict()

            yield from job()
            if state is not None:
                yield from self.execute(self._record.write, (*state, *self._record.key))

        yield from self.transaction(unless_applied)
        self._committed = state

    def transaction(self, job: Callable[[], Flow[T]]) -> Flow[T]:
        """Run `job` in a write transaction, and repeat it until it is certainly committed.

        `job` must first check what is done already, as it may run again after an unknown outcome.
        """
        executor = self._executor
        attempts = Retries(time.monotonic() + self._deadline, time.monotonic, draw)
        while True:
            try:
                yield from executor.execute(_BEGIN, ())
                value = yield from job()
                yield from executor.commit()
                return value
            except Error as error:
                yield from executor.rollback()
                pause = attempts.pause(error, is_harmless=True)
                if pause is None:
                    raise
                _log.info("retrying a batch after: %s", error.details)
            yield Sleep(pause)

    def execute(self, sql: str, params: Sequence[Any] = ()) -> Flow[None]:
        """Run a statement that gives no rows."""
        yield from self._executor.execute(lookup(sql), params)

    def execute_many(self, sql: str, rows: Sequence[Sequence[Any]]) -> Flow[None]:
        """Run a statement once for each row."""
        yield from execute_many(self._executor, lookup(sql), rows)

    def query(self, sql: str, params: Sequence[Any] = ()) -> Flow[list[Any]]:
        """Run a statement, and return all of its rows."""
        reply = yield from self._executor.execute(lookup(sql), params)
        if not isinstance(reply, RowBuffer):
            return []
        yield from self._executor.stream.read_rest(reply)
        return reply.take_all()
