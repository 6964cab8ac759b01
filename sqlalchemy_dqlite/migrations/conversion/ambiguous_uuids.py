"""Refuses a change of type in which `CHAR(32)` may stand for a `Uuid`, as autogenerate writes it.

A `Uuid` gains or loses its hyphens, and a text keeps what it has. The table does not tell which of
them the model has, so the revision must.
"""

from __future__ import annotations

from fnmatch import fnmatchcase

from sqlalchemy.engine import Dialect

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Column
from dqlite_dbapi.sql.identifiers import literal, normalized

from ...compiler.schema.defaults import is_same_default, random_uuid
from ..common.catalog import Catalog
from ..common.strict_mode import is_strict, refuse
from .rules import ColumnType, Kind

_DIGITS = "[0-9a-f]" * 32
_HYPHENATED = "-".join("[0-9a-fA-F]" * count for count in (8, 4, 4, 4, 12))


def refuse_ambiguous_uuids(
    dialect: Dialect, catalog: Catalog, table: str, column: Column, old: str, new: ColumnType
) -> None:
    """Raise `CommandError`, or make a script fail. `old` is the type as the revision names it."""
    was, becomes = (normalized(each) == normalized("CHAR(32)") for each in (old, new.declared))
    value = f"{quoted(table)}.{quoted(column.source or column.name)}"
    rows = f"FROM {catalog.qualified(table)}"
    if was and (new.kind is Kind.BINARY or new.has_room_for_hyphens):
        form, condition = _DIGITS, f"(SELECT min({value} GLOB '{_DIGITS}') {rows})"
        hint = "Write existing_type=sa.Uuid, or sa.String(32) to keep the text"
    elif becomes and not was and new.kind is Kind.TEXT:
        form, condition = _HYPHENATED, f"(SELECT 1 {rows} WHERE {value} GLOB '{_HYPHENATED}')"
        hint = "Write type_=sa.Uuid, or sa.String(36) to keep the text"
    else:
        return

    defaults = [clause.text_from(1) for clause in column.find("DEFAULT")]
    random = random_uuid(hyphens=becomes)
    problem = (
        f"cannot convert {table}.{column.name} to {new.declared}: its values look like UUIDs, and"
        " CHAR(32) may stand for a Uuid or for a text"
    )
    if any(is_same_default(each, random) or fnmatchcase(each, f"'{form}'") for each in defaults):
        refuse(dialect, problem, hint)
    elif catalog.connection is None and is_strict(dialect):
        message = literal(f"{problem}. {hint}")
        catalog.execute(f"SELECT json_extract('0', {message}) AS checked WHERE {condition}")
    elif catalog.rows(f"SELECT 1 WHERE {condition}"):
        refuse(dialect, problem, hint)
