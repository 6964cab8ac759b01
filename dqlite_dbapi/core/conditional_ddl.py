"""Detects whether DDL such as CREATE TABLE IF NOT EXISTS changed anything.

If not, it must not leave a transaction open. That would keep a snapshot without the write lock, so
reads would miss later commits, and the next write would fail after any of them.
"""

from __future__ import annotations

import re

from dqlite_dbapi.core.leader_session import LeaderSession, is_temporary
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.sql import Kind, Statement
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.primitives import encode_text
from dqlite_dbapi.wire.requests import encode_sql

#: A false match, for example in the body of a trigger, only costs round trips.
_EXISTS = re.compile(rb"\bexists\b", re.IGNORECASE)
_SCHEMA_VERSION = encode_sql(int(Request.QUERY_SQL), encode_text("PRAGMA schema_version"), ())


def is_conditional(executor: LeaderSession, statement: Statement) -> bool:
    """Whether `statement` may succeed without a change, and `schema_version` would show one.

    It does not show changes of temporary or attached tables. A read-only connection cannot take
    the lock.
    """
    return (
        statement.kind is Kind.SCHEMA
        and statement.verb.upper().startswith(("CREATE", "DROP"))
        and _EXISTS.search(statement.encoded) is not None
        and not (executor.has_temp_schema or is_temporary(statement))
        and not executor.is_read_only
    )


def schema_version(session: Session) -> Flow[object]:
    """Return the counter that SQLite increments with each schema change."""
    return (yield from session.query(_SCHEMA_VERSION)).rows[0][0]
