"""Rejects `last_insert_rowid()` and `changes()` if they refer to a write of a lost session.

A new session returns 0, which a program would store as a key or mistake for a count.
"""

from __future__ import annotations

from collections.abc import Callable

from dqlite_dbapi.core.leader_session import LeaderSession
from dqlite_dbapi.core.rows import Reply, RowBuffer
from dqlite_dbapi.errors import ConnectionLost
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Statement
from dqlite_dbapi.sql.statement import lookup

_LAST_ROWID = lookup("SELECT last_insert_rowid()")._replace(last_write_calls=frozenset())


def require_last_write(
    executor: LeaderSession, statement: Statement, execute: Callable[..., Flow[Reply]]
) -> Flow[None]:
    """Raise `ConnectionLost` if `statement` asks for a write of an earlier session."""
    if "last_insert_rowid" in statement.last_write_calls:
        # Only the member knows whether an INSERT has set it: an upsert may not have.
        reply = yield from execute(_LAST_ROWID, (), implicit=False)
        if isinstance(reply, RowBuffer) and reply.take(1)[0][0]:
            executor.has_lost_writes = False
            return
    elif executor.written_in is executor.session:
        return

    raise ConnectionLost(
        "the connection was lost since the last write, so its rowid and its number of"
        " changes are not known any more",
        address=executor.session.address,
        hint="use the cursor's lastrowid and rowcount, or a RETURNING clause",
    )
