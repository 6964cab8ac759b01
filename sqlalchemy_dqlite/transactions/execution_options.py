"""Reads the execution options of a statement."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from sqlalchemy.exc import ArgumentError

import dqlite_dbapi
from dqlite_dbapi.errors import SQLITE_READONLY
from dqlite_dbapi.options import CONSISTENCIES
from dqlite_dbapi.sql import classify

from ..common import internals
from .mode import OPTIONS

if TYPE_CHECKING:
    from sqlalchemy.engine import Connection

    from ..common.typing_aliases import Context


def options_of_statement(context: Context) -> dict[str, Any]:
    """Return the transaction options in which a statement differs from its connection."""
    inherited = context.root_connection.get_execution_options()
    options = {
        name: value
        for name, value in context.execution_options.items()
        if name in OPTIONS and value != inherited.get(name)
    }
    if not options:
        return options

    # A session adds its options to each statement, even if `session.connection()` overrides them.
    added = _options_of_session(context.root_connection)
    return {name: value for name, value in options.items() if value != added.get(name)}


def _options_of_session(connection: Connection) -> Mapping[str, Any]:
    """Return the execution options of the session that uses `connection` (SQLAlchemy 2.1)."""
    for session in internals.sessions():
        options: Mapping[str, Any] = getattr(session, "execution_options", {})
        transaction = session.get_transaction() if options else None
        if transaction is not None and connection in internals.connections_of(transaction):
            return options
    return {}


def refuse_write(sql: str) -> None:
    """Raise SQLite's error for a read-only database, unless `sql` is a query."""
    statement = classify(sql)
    if statement.returning or not statement.returns_rows:
        raise dqlite_dbapi.OperationalError(
            "attempt to write a readonly database",
            code=SQLITE_READONLY,
            hint=f"this {statement.verb} has the execution option dqlite_read_only",
        )


def read_consistency(options: Mapping[str, Any]) -> tuple[str, float | None] | None:
    """Consistency and staleness that a statement's execution options ask for.

    None means the connection's own. `dqlite_staleness` (seconds) without `dqlite_consistency` means
    `stale`. Raises `ArgumentError` for invalid values.
    """
    consistency = options.get("dqlite_consistency")
    staleness = options.get("dqlite_staleness")
    if consistency is None and staleness is None:
        return None

    if staleness is not None and not (isinstance(staleness, int | float) and staleness >= 0):
        raise ArgumentError(f"dqlite_staleness is {staleness!r}; it must be a number of seconds")
    consistency = consistency or "stale"
    if consistency not in CONSISTENCIES:
        known = ", ".join(CONSISTENCIES)
        raise ArgumentError(f"dqlite_consistency is {consistency!r}; it must be one of {known}")
    return consistency, staleness
