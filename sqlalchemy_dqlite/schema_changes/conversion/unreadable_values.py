"""Warns about values that a column's new type cannot read; the revision may still fix them."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

import pickle
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Column
from dqlite_dbapi.sql.identifiers import literal

from ..catalog import Catalog
from ..log import log
from . import sql
from .rules import ColumnType, Kind, rule


def warn_of_values(
    catalog: Catalog, table: str, column: Column, type_: TypeEngine[Any], after: ColumnType
) -> None:
    """Warn of a value that an `Enum` does not list, or that is no pickle."""
    # For PostgreSQL, a revision may give only the name of an Enum.
    if isinstance(after.impl, sa.Enum) and after.impl.enums:
        listed = ", ".join(map(literal, after.impl.enums))
        name = "Enum"
        condition = f"v COLLATE BINARY NOT IN ({listed})"
    elif isinstance(type_, sa.PickleType) and type_.pickler is pickle:
        name = "PickleType"
        condition = "substr(v, -1) != x'2e'"  # each pickle ends with a dot
    else:
        return

    values = f"SELECT {quoted(column.name)} AS v FROM {catalog.qualified(table)}"
    for (bad,) in catalog.rows(f"SELECT {sql.EXCERPT} FROM ({values}) WHERE {condition} LIMIT 1"):
        message = "%s.%s has values that its %s cannot read, such as %s; update them"
        log.warning(message, table, column.name, name, sql.excerpt(bad))


def warn_of_default(catalog: Catalog, table: str, column: Column, after: ColumnType) -> None:
    """Warn of a constant default that is no value of the type, so new rows would be unreadable."""
    for clause in column.find("DEFAULT"):
        default = clause.text_from(1)
        tokens = [each for each in single_tokens(default) if each.text not in ("(", ")", "+", "-")]
        if len(tokens) != 1 or tokens[0].kind not in ("string", "number"):
            continue

        converted = rule(None, after)
        # A Date cannot read a time, not even midnight.
        fits = f"{converted} = v" if after.kind is Kind.DATE else f"{converted} IS NOT NULL"
        if catalog.rows(f"SELECT 1 WHERE {sql.let(fits, v=default)} IS NOT TRUE"):
            message = (
                "%s.%s has the default %s, which is not a valid %s; give it another server_default"
            )
            log.warning(message, table, column.name, default, after.declared)
