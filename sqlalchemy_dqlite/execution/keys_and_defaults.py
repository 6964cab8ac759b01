"""Checks that need a query: disabled foreign keys, and defaults that cannot be evaluated."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sqlalchemy.engine import Dialect

from dqlite_dbapi import DatabaseError
from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.ddl import Column, Definition, parse_column

from ..common.driver_calls import read_row
from ..common.warn import warn_once

if TYPE_CHECKING:
    from ..common.typing_aliases import Driver

_HAS_KEYS = (
    "SELECT foreign_keys, EXISTS ("
    "SELECT 1 FROM sqlite_master WHERE type = 'table' AND sql LIKE '%REFERENCES%'"
    " AND EXISTS (SELECT 1 FROM pragma_foreign_key_list(name))) FROM pragma_foreign_keys"
)


def check_foreign_keys(dialect: Dialect, driver: Driver) -> bool:
    """Warn if the database has foreign keys that are off. Return whether that may yet happen.

    Many programs switch them on in an event, but only for a connection of `sqlite3`.
    """
    is_on, has_keys = read_row(driver, _HAS_KEYS)
    if has_keys and not is_on:
        message = (
            "foreign keys are off, and the database has some: add foreign_keys=true to the URL"
            " to enforce them, or foreign_keys=false to say that they stay off"
        )
        warn_once(dialect, message, topic="foreign_keys")
    return not (is_on or has_keys)


def check_defaults(dialect: Dialect, driver: Driver, statement: str) -> None:
    """Warn if DDL has made a default with an unknown function, which fails only at INSERT."""
    columns = _new_columns(statement) if "DEFAULT" in statement.upper() else []
    defaults = ((column, clause) for column in columns for clause in column.find("DEFAULT"))
    for column, clause in defaults:
        expression = clause.text_from(1)
        if not (expression.startswith("(") and "(" in expression[1:]):
            continue

        try:
            read_row(driver, f"SELECT {expression} LIMIT 0")
        except DatabaseError as error:
            if error.is_disconnect:
                raise
            warn_once(
                dialect,
                f"the default {expression} of column {column.name} will fail at each INSERT that"
                f" needs it ({error}): write it with SQLite's functions, or compute it in Python"
                " with default=",
            )


def _new_columns(statement: str) -> list[Column]:
    """Return the columns that a statement defines, if it is a CREATE TABLE or an ALTER TABLE."""
    tokens = [token for token in single_tokens(statement) if not token.depth]
    words = [token.upper for token in tokens]

    if words[0] == "ALTER" and "ADD" in words:
        at = words.index("ADD") + 1
        if words[at] == "COLUMN":
            at += 1
        return [parse_column(statement[tokens[at].start :])]
    if (
        words[0] == "CREATE"
        and "TABLE" in words[:3]
        and words[1] != "VIRTUAL"
        and "AS" not in words
    ):
        return Definition.parse("", statement).columns
    return []
