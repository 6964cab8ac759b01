"""Finds out whether a schema statement, such as CREATE TABLE IF NOT EXISTS, has anything to do.

One that has not must begin no transaction. That would keep its snapshot without the write lock, so
reads would not see later commits, and the next write would fail after any of them.
"""

from __future__ import annotations

import re

from dqlite_dbapi.core.leader_session import LeaderSession
from dqlite_dbapi.errors import Error
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Kind, Statement
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_sql
from dqlite_dbapi.wire.values import encode_text

_EXEC = int(Request.EXEC_SQL)
#: A match in another place, such as the body of a trigger, only costs round trips.
_CONDITIONAL = re.compile(rb"\bexists\b|\Areindex\b", re.IGNORECASE)
_REFUSE_WRITES, _ALLOW_WRITES = lookup("PRAGMA query_only = 1"), lookup("PRAGMA query_only = 0")
_SQLITE_ERROR, _SQLITE_READONLY = 1, 8


def is_conditional(statement: Statement) -> bool:
    """Whether `statement` is a schema statement that may succeed without changing anything."""
    return (
        statement.kind is Kind.SCHEMA
        and not statement.slots  # a request with several statements takes no parameters
        and _CONDITIONAL.search(statement.encoded) is not None
    )


def succeeds_unwritten(leader: LeaderSession, statement: Statement) -> Flow[bool]:
    """Run `statement` while SQLite refuses writes; True if it succeeds, and so needs none.

    That takes one round trip, for which our members do not wait for another writer. False also if
    the statement is invalid: it is to fail alone, with a message that quotes only its own text.
    """
    session, setting = leader.session, leader.kept.get("query_only")
    text = f"{_REFUSE_WRITES.text}; {statement.text}; {_ALLOW_WRITES.text}"
    failure: Error | None = None
    try:
        yield from session.call(encode_sql(_EXEC, encode_text(text, "the SQL text"), ()))
    except Error as error:
        if error.is_disconnect:
            raise
        failure = error
    if failure is not None or setting is not None:
        try:
            yield from session.call(setting or _ALLOW_WRITES.request)
        except Error:
            session.drop()  # a new one has the program's setting
            leader.transaction.ended()
            raise
    if failure is not None and failure.code not in (_SQLITE_ERROR, _SQLITE_READONLY):
        raise failure
    return failure is None
