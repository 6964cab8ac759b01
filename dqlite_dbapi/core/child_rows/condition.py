"""Lets a batch fail unless the schema is as it was read, so that the check needs no request.

The member runs a batch under the write lock, and stops it at the first error.
"""

from __future__ import annotations

from collections.abc import Sequence

from dqlite_dbapi.core.child_rows.catalog import read_rows
from dqlite_dbapi.core.commit_outcome import OutcomeTracker
from dqlite_dbapi.errors import SQLITE_ERROR, DataError, ProgrammingError, from_failure
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.tokenizer import quoted
from dqlite_dbapi.wire.requests import encode_batch
from dqlite_dbapi.wire.responses import Progress, Result, decode_batch

_VERSION = """
SELECT schema_version, (SELECT CAST(name AS BLOB) FROM pragma_table_info(?1))
FROM pragma_schema_version
"""
#: A batch takes only writes. This one inserts nothing, and overflows at any other version.
_CONDITION = (
    "INSERT INTO {table} ({column}) SELECT NULL FROM pragma_schema_version"
    " WHERE abs(-9223372036854775807 - (schema_version <> {version})) < 0"
)


def read_version(session: Session, table: str) -> Flow[tuple[int, str]]:
    """Return the schema's version, and the condition for it; "" if there is no such `table`."""
    ((version, column),) = yield from read_rows(session, _VERSION, table)
    if column is None:
        return version, ""
    return version, _CONDITION.format(table=quoted(table), column=quoted(column), version=version)


def is_unmet(progress: Progress) -> bool:
    """Whether a batch has ended at the condition with which it begins."""
    return (
        not progress.done and progress.failure is not None and progress.failure[0] == SQLITE_ERROR
    )


def send_if(
    executor: OutcomeTracker, condition: str, statement: Statement, adapted: Sequence[object]
) -> Flow[Result | None]:
    """Run a write in one request with `condition`. Returns None if the write has not run."""
    try:
        message = encode_batch([(condition, ()), (statement.text, adapted)])
    except DataError, ProgrammingError:  # whose texts would count the parameters of the batch
        return None

    def exchange(session: Session, message: bytes) -> Flow[Result | None]:
        progress, results = decode_batch((yield from session.request(message)), 2)
        if is_unmet(progress):
            return None
        if progress.failure is not None:
            raise from_failure(*progress.failure, session.address)
        executor.transaction.succeeded(statement)
        executor.changes += results[1].rows_affected
        return results[1]

    if executor.trace is not None:
        executor.call_user_code(executor.trace, statement.text)
    if executor.transaction.is_open:
        return (yield from exchange(executor.session, message))
    return (yield from executor.exchange_commit(exchange, executor.session, message))
