"""Runs executemany in few round trips, with the same result as a loop of execute.

Rows are encoded and collected, and then sent together: see `core.many`, and `core.plain_rows` for
the members of other programs.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from dqlite_dbapi.core.batch.fallback import PlainRows
from dqlite_dbapi.core.batch.sender import Many
from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.core.rows import Parameters
from dqlite_dbapi.errors import ConnectionLost, Error, Interrupted
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Kind, Statement, bind, without_values
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire._accel import encode_rows
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.params import encode_row
from dqlite_dbapi.wire.requests import encode_many
from dqlite_dbapi.wire.responses import Result
from dqlite_dbapi.wire.values import U64

_log = get_logger("dqlite_dbapi.statements")
_EXEC_MANY = int(Request.EXEC_MANY)
#: Rows are sent when so many of them, or so many bytes, wait. A single row may be larger.
_MAX_ROWS, _MAX_BYTES = 10_000, 1 << 20


def execute_many(
    executor: Executor, statement: Statement, items: Iterable[Parameters]
) -> Flow[int]:
    """Run `statement` once for each item; returns the number of rows that were changed.

    Items are taken when they are needed. If one fails, or the iterator raises an error, the items
    before it have been carried out.
    """
    rows = executor.call_program(iter, items)
    if rows is items and executor.iterators is not None:
        executor.iterators.use(items)
    # A list or tuple can be encoded in one go. Any other iterable runs code of the program for each
    # item, which may use this connection, so its items are taken one by one.
    is_span = type(items) is list or type(items) is tuple
    writer = _BulkWriter(executor, statement, is_span=is_span)
    is_autocommit = not (executor.transaction.is_open or statement.kind in executor.implied)
    try:
        try:
            spans: Iterator[Any] = iter([items]) if is_span else zip(rows)
            while True:
                span = executor.call_program(next, spans, ())
                if not span:
                    break
                position = 0
                # `take` encodes what it can, fast; `add` handles the item at which it stopped.
                while (position := writer.take(span, position)) < len(span):
                    yield from writer.add(span[position])
                    position += 1
        except Exception as error:
            # Any other exception can have come between two steps, and the connection is given up.
            is_expected = executor.calls_program or isinstance(error, Error)
            if is_expected:
                executor.calls_program = False
                yield from writer.flush()
                executor.calls_program = True
            raise
        yield from writer.flush()
    except Error as error:
        is_cut_short = error.is_retryable or isinstance(error, (ConnectionLost, Interrupted))
        if is_cut_short and is_autocommit and (done := writer.many.done):
            error.is_retryable = False  # the same call would apply those rows again
            place = f"this concerns row {done + 1} and later ones; the earlier rows are committed"
            error.hint = f"{place}; {error.hint}" if error.hint else place
        raise
    finally:
        writer.unhook_flush()
    return writer.many.changed


class _BulkWriter:
    """Collects the rows of one statement and sends them."""

    def __init__(self, executor: Executor, statement: Statement, *, is_span: bool) -> None:
        """`is_span`: all items are there already."""
        #: Runs the rows, and counts them.
        self.many = Many[bytes](
            *(executor, self._encode, PlainRows(executor, statement).send),
            name="rows",
            implicit=True,
        )
        self._executor = executor
        self._statement = statement
        self._is_span = is_span
        self._rows: list[bytes] = []  # encoded rows that wait
        self._size = 0  # their bytes
        self._error: Error | None = None

    def take(self, items: Sequence[Parameters], position: int) -> int:
        """Encode items from `position` on, while nothing else is necessary; the next position.

        Only rows that join others take this path: `add` has made all checks for the first one.
        """
        executor, rows = self._executor, self._rows
        waits = rows and executor.stream.has_unsent
        if not waits or executor.adapters.covers_natives:
            return position
        room = _MAX_BYTES - self._size
        position, size = encode_rows(items, position, self._statement.slots, rows, _MAX_ROWS, room)
        self._size += size
        return position

    def add(self, item: Parameters) -> Flow[None]:
        """Take one item: send it at once, or collect it."""
        statement, executor = self._statement, self._executor
        if self._error is not None:
            raise self._error
        if type(item) is tuple and len(item) == statement.slots:
            values: Sequence[object] = item
        else:
            values = executor.call_program(bind, statement, item)
        if not self._may_wait():
            yield from self.flush()
            yield from self._execute_row(values)
            return
        row = executor.call_program(encode_row, values, executor.adapters)
        if not self._rows:
            yield from self._hook_flush()
        self._rows.append(row)
        self._size += len(row)
        if len(self._rows) >= _MAX_ROWS or self._size > _MAX_BYTES:
            yield from self.flush()

    def _may_wait(self) -> bool:
        """Whether a row may be sent later, with others.

        A row that begins a transaction may not: the program's iterator may commit it. Neither may
        one that is committed by itself, unless the next ones are there already: an iterator can
        take hours for them.
        """
        executor = self._executor
        if self._statement.returning and not executor.session.takes_many:
            return False  # another program's member would refuse it
        return executor.transaction.is_open or (
            self._is_span and Kind.WRITE not in executor.implied
        )

    def _execute_row(self, values: Sequence[object]) -> Flow[None]:
        """Send one row as `execute` does, with its BEGIN and its retries."""
        result = yield from self._executor.perform(self._statement, values)
        self.many.done += 1
        if isinstance(result, Result):
            self.many.changed += result.rows_affected
        elif result is not None:  # what RETURNING gives is discarded, as by sqlite3
            self.many.changed += len(result.rows)

    # -- while the program's iterator runs

    def _hook_flush(self) -> Flow[None]:
        """Have `flush` run before any other statement, which the program's iterator may execute."""
        stream = self._executor.stream
        if stream.is_open:
            yield from stream.give_way()
        stream.hook_flush(self.flush)

    def unhook_flush(self) -> None:
        """Undo `_hook_flush`."""
        self._executor.stream.unhook_flush(self.flush)

    # -- sending

    def flush(self) -> Flow[None]:
        """Send all rows that wait."""
        rows = self._rows
        if not rows:
            return
        executor, text = self._executor, self._statement.text
        self.unhook_flush()
        self._rows, self._size = [], 0
        if executor.trace is not None:
            for _ in rows:
                executor.call_program(executor.trace, text)
        started = time.monotonic()
        try:
            # Only the last row can be as long as a message may be.
            is_long = len(rows[-1]) > _MAX_BYTES
            for part in (rows[:-1], rows[-1:]) if is_long else (rows,):
                yield from self.many.run(lambda _: self._statement, part)
        except Error as error:
            self._error = error
            raise
        finally:
            slow, seconds = executor.options.slow_query, time.monotonic() - started
            if slow is not None and seconds >= slow:
                shown = without_values(text)
                _log.warning("slow statements, %.3f s for %d rows: %s", seconds, len(rows), shown)

    def _encode(self, rows: Sequence[bytes]) -> bytes:
        statement = self._statement
        start = U64.pack(len(rows)) + statement.encoded
        return encode_many(_EXEC_MANY, start, list(rows), statement.slots, 1)
