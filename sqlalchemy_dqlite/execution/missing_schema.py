"""Explains the error of a statement that names a schema which does not exist.

A dqlite connection has one database and cannot attach others, so a `schema=` of a SQLAlchemy table
names something that does not exist.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from sqlalchemy import Table
from sqlalchemy.schema import Index
from sqlalchemy.sql import visitors

from dqlite_dbapi import Error, NotSupportedError
from dqlite_dbapi.errors import SQLITE_ERROR

if TYPE_CHECKING:
    from ..common.typing_aliases import Context, DriverArg

_BUILT_IN = ("main", "temp")


def raise_if_schema_is_missing(error: Error, context: Context | None) -> None:
    """Raise `NotSupportedError` if the failed statement names a schema that does not exist."""
    if context is None or error.code is None or error.code & 0xFF != SQLITE_ERROR:
        return
    compiled = context.compiled
    if compiled is None:
        return

    connection = context.root_connection
    named = {connection.schema_for_object(table) for table in _tables(compiled.statement)}
    attached = {name for name in named if name is not None and name not in _BUILT_IN}
    if not attached:
        return

    missing = attached - _schemas(connection.connection.dbapi_connection)
    if missing:
        raise NotSupportedError(
            f"there is no schema {min(missing)!r}: a dqlite connection has exactly one database and"
            " cannot attach others",
            code=error.code,
            address=error.address,
            hint="create a second engine for the other database, or remove the schema with"
            " execution_options(schema_translate_map={...: None})",
        ) from error


def _schemas(dbapi_connection: DriverArg) -> set[str]:
    """Names of a connection's schemas, with temporary ones made by `ATTACH '' AS name`."""
    cursor = dbapi_connection.execute("PRAGMA database_list")
    try:
        return {name for _, name, _ in cursor.fetchall()}
    finally:
        cursor.close()


def _tables(statement: Any) -> Iterator[Table]:
    """Tables that a statement names; DDL keeps them in other attributes than queries do."""
    element = getattr(statement, "element", statement)
    if isinstance(element, Index) and element.table is not None:
        element = element.table
    if hasattr(element, "get_children"):  # CREATE SCHEMA has a name, and DROP SEQUENCE a sequence
        for item in visitors.iterate(element):
            if isinstance(item, Table):
                yield item

    target = getattr(statement, "table", None)
    if isinstance(target, Table):
        yield target
