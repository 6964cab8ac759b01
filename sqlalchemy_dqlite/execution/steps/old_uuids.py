"""Protects columns that are declared `UUID`, as SQLite's dialect creates them.

Such a column has numeric affinity: SQLite turns a UUID of only digits, or of digits and one `e`,
into a number, from which it cannot be recovered.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING
from uuid import UUID

from ...types.value_rules import LIKE_A_NUMBER

if TYPE_CHECKING:
    from sqlalchemy import Connection

_DIGITS = 32
_DECLARED_UUID = (
    "SELECT name FROM pragma_table_info(?) WHERE name = ? COLLATE NOCASE AND upper(type) = 'UUID'"
)


def lost_uuid(connection: Connection, table: str, column: str, value: object) -> str | None:
    """Return the error's text if a column would store a UUID's digits as a number, else None.

    Only a UUID that looks like a number, one random one in 700,000, costs a query.
    """
    if not (isinstance(value, str) and LIKE_A_NUMBER.fullmatch(value)):
        return None
    with closing(connection.exec_driver_sql(_DECLARED_UUID, (table, column))) as result:
        name = result.scalar()
    if name is None:
        return None
    shown = UUID(value) if len(value) == _DIGITS else value
    return (
        f"cannot store {shown} in {table}.{name}: the column"
        " is declared UUID, so SQLite would turn this value into a number. Declare it CHAR(32) in"
        f" a migration: op.alter_column({table!r}, {name!r}, type_=sa.Uuid)"
    )
