"""Sends the rows of `executemany` to plain libdqlite members, which lack EXEC_MANY.

A plain INSERT becomes a multi-row INSERT (see `sql.multi_insert`). Other statements go row by row.
"""

from __future__ import annotations

from collections.abc import Sequence

from dqlite_dbapi.core.executor import Executor
from dqlite_dbapi.errors import Error, IntegrityError
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.multi_insert import FACTS, Template, find_template, is_plain
from dqlite_dbapi.wire.constants import MAX_NARROW_PARAMS, Request
from dqlite_dbapi.wire.requests import SQL_PREFIX, encode_many, encode_sql
from dqlite_dbapi.wire.responses import Progress, decode_result

_EXEC = int(Request.EXEC_SQL)
_QUERY = int(Request.QUERY_SQL)
#: From this many rows on, it pays to read the schema to see whether one INSERT can take them all.
_WORTH_READING_SCHEMA = 16
#: Limits of one statement: parameters, and rows.
_MAX_PARAMS = 1000
_MAX_ROWS = 500


class FallbackSender:
    """Sends the rows of one statement as ordinary EXEC_SQL requests."""

    def __init__(self, executor: Executor, statement: Statement) -> None:
        self._executor = executor
        self._statement = statement
        self._template: Template | None = None  # of an INSERT that may take many rows
        self._serial = -1  # the transaction in which a row was sent
        self._is_plain: bool | None = None  # whether the table allows it; None: not read yet

    def send(self, rows: Sequence[bytes]) -> Flow[Progress]:
        """Send the first of `rows`, as many as one statement can take."""
        count = yield from self._batch_size(len(rows))
        text = self._statement.encoded
        params = self._statement.slots
        if count > 1 and self._template is not None:
            text = self._template.text(count)
        schema = int(count * params > MAX_NARROW_PARAMS)
        message = encode_many(_EXEC, SQL_PREFIX + text, list(rows[:count]), params, schema)

        try:
            frame = yield from self._executor.session.call(message)
        except Error as error:
            if count == 1 or not self._is_undone(error):
                raise
            # The rows go one by one from here, so that those before the failing one stay.
            self._template = None
            return (yield from self.send(rows))
        return Progress(count, decode_result(frame.body).rows_affected, None)

    def _is_undone(self, error: Error) -> bool:
        """True if `error` has undone its statement, and certainly no more than that."""
        may_be_lost = self._executor.transaction.may_be_rolled_back(error)
        return not error.is_disconnect and (isinstance(error, IntegrityError) or not may_be_lost)

    def _batch_size(self, rows: int) -> Flow[int]:
        """Return how many of the remaining `rows` the next statement may contain.

        The last row is sent alone, so that `changes()` and `last_insert_rowid()` refer to it. So is
        the first row of a transaction: it takes the write lock, after which no other connection can
        change the schema.
        """
        transaction = self._executor.transaction
        if not transaction.is_open:
            return 1

        if transaction.serial != self._serial:
            self._is_plain = None
            self._serial = transaction.serial
            self._template = find_template(self._statement)
            return 1

        if self._template is None:
            return 1
        if self._is_plain is None and rows > _WORTH_READING_SCHEMA:
            yield from self._read_schema(self._template.table)

        limit = min(rows - 1, _MAX_ROWS, _MAX_PARAMS // self._template.params)
        return max(1, limit) if self._is_plain else 1

    def _read_schema(self, table: str) -> Flow[None]:
        message = encode_sql(_QUERY, FACTS.encoded, (table,))
        chunk = yield from self._executor.session.query(message)
        # The query asks for no temporary triggers: that alone would make a temp schema appear.
        self._is_plain = is_plain(chunk.rows[0]) and not self._executor.has_temp_schema
