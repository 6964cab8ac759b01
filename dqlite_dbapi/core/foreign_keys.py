"""Handles two differences from `sqlite3`: foreign keys are on, and DDL is transactional."""

from __future__ import annotations

from collections.abc import Hashable, Iterable

from dqlite_dbapi.core.leader_session import LeaderSession, program_pragma
from dqlite_dbapi.core.transaction import EARLY_BEGIN_HINT
from dqlite_dbapi.errors import NotSupportedError
from dqlite_dbapi.protocol.effects import Flow
from dqlite_dbapi.sql import Statement, single_tokens
from dqlite_dbapi.sql.statement import lookup
from dqlite_dbapi.util.log_once import warn_once

#: An SQL expression: whether a table of the database has a foreign key.
HAS_FOREIGN_KEYS = (
    "EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'table' AND sql LIKE '%REFERENCES%'"
    " AND EXISTS (SELECT 1 FROM pragma_foreign_key_list(name)))"
)
_READ_SETTING = lookup("PRAGMA foreign_keys")
#: The databases for which this process has warned; see `_database`.
_warned: set[Hashable] = set()


def switch_in_transaction(executor: LeaderSession, statement: Statement) -> Flow[None]:
    """Apply a `PRAGMA foreign_keys` that SQLite has just ignored, as it does in a transaction.

    That PRAGMA has made a concurrent transaction keep the lock, so no replay gets the new value.
    Raises `NotSupportedError` if the value changes, and the member cannot apply that.
    """
    pragma = statement.pragma
    session = executor.session
    if pragma is None or pragma.name != "foreign_keys":
        return

    if session.switches_foreign_keys:
        yield from session.call(program_pragma(f"foreign_keys {pragma.is_on:d}").request)
    elif (yield from session.query(_READ_SETTING.request)).rows != [(pragma.is_on,)]:
        raise NotSupportedError(
            f"{statement.text} would have no effect in the open transaction, since the member runs"
            " an older version or another program",
            address=session.address,
            hint=EARLY_BEGIN_HINT,
        )

    # One statement, so that Ctrl-C cannot split it.
    executor.pragmas[pragma.name], executor.are_keys_on = statement.request, pragma.is_on


def are_left_off(executor: LeaderSession) -> bool:
    """Whether keys are off against both the option and the last PRAGMA, which SQLite ignored."""
    return bool(executor.options.foreign_keys) and executor.wants_keys and not executor.are_keys_on


def warn_of_stored_keys(executor: LeaderSession, statement: Statement) -> Flow[None]:
    """Warn a program written for SQLite if the database has foreign keys.

    This checks once, before the first `statement` that is not a PRAGMA, since a PRAGMA may turn
    keys on or off. It also precedes `defer_foreign_keys`, whose effect a later read would end.
    """
    pragma = statement.pragma
    if not executor.must_check_keys or (pragma and pragma.name != "defer_foreign_keys"):
        return

    if _needs_warning(executor):
        chunk = yield from executor.session.query(lookup(f"SELECT {HAS_FOREIGN_KEYS}").request)
        if chunk.rows == [(1,)]:
            _warn(executor)
    executor.must_check_keys = False


def warn_of_new_keys(executor: LeaderSession, texts: Iterable[str]) -> None:
    """Warn a program written for SQLite if one of these statements defines a foreign key."""
    if _needs_warning(executor):
        likely = (text for text in texts if "REFERENCES" in text.upper())
        tokens = (token for text in likely for token in single_tokens(text))
        if any(token.text.upper() == "REFERENCES" for token in tokens):
            _warn(executor)


def _needs_warning(executor: LeaderSession) -> bool:
    has_chosen = "foreign_keys" in executor.pragmas
    return (
        executor.options.has_sqlite_scheme and not has_chosen and _database(executor) not in _warned
    )


def _database(executor: LeaderSession) -> Hashable:
    return executor.options.dir or executor.options.addresses, executor.options.database


def _warn(executor: LeaderSession) -> None:
    warn_once(
        "dqlite_dbapi.connection",
        "foreign keys are on, unlike in sqlite3, and the database %r has some: DELETE, REPLACE and"
        " DROP TABLE may delete child rows. Add foreign_keys=false to the URL to behave as sqlite3"
        " does, or foreign_keys=true to say that they stay on",
        executor.options.database,
        key=_database(executor),
        seen=_warned,
    )
