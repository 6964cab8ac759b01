"""Finds the columns with which a statement compares its parameters."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from sqlalchemy import BinaryExpression, BindParameter, ColumnClause, TableClause
from sqlalchemy.sql import visitors

from dqlite_dbapi.sql.identifiers import fold

from ...types.colspecs import is_time

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

    from dqlite_dbapi.sql.stored_tables import Place


def compared_columns(
    statement: Any, keys: Collection[str], dialect: Dialect
) -> frozenset[Place] | None:
    """Return the time columns that these parameters meet; None unless each one meets some."""
    met: dict[str, set[Place]] = {}
    for part in visitors.iterate(statement):  # from the outside in, so the nearest columns stay
        if isinstance(part, BinaryExpression) and (places := {*time_columns_in(part, dialect)}):
            binds = (each for each in visitors.iterate(part) if isinstance(each, BindParameter))
            met |= {each.key: places for each in binds if each.key in keys}
    return frozenset().union(*met.values()) if len(met) == len(keys) else None


def time_columns_in(element: Any, dialect: Dialect) -> Iterator[Place]:
    """Yield the tables' `DateTime` columns in an expression, also those behind subqueries."""
    for part in visitors.iterate(element):
        for base in part.base_columns if isinstance(part, ColumnClause) else ():
            if not isinstance(base, ColumnClause):
                yield from time_columns_in(base, dialect)
            elif isinstance(base.table, TableClause) and is_time(base.type, dialect):
                yield fold(base.table.name), fold(base.name)
