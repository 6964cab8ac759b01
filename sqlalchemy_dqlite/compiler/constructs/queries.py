"""Compiles the parts of a query for which SQLite has another syntax."""

from __future__ import annotations

from sqlalchemy import ColumnElement, CompoundSelect, Select, SelectBase, literal_column, true
from sqlalchemy.sql import visitors

from ...common import internals
from ..inference.elements import Element
from ..inference.scope import Scope
from .unsupported import refusal

#: What an UPDATE gets as its FROM, if it needs one.
ONE_ROW = Select(literal_column("1").label("dqlite_one")).subquery("dqlite_one")


def named_values(scope: Scope, values: Element, text: str) -> str:
    """Correct `(VALUES ...) AS name (a, b)`: in SQLite, only a SELECT can name the columns."""
    names = [scope.sql(each, include_table=False) for each in values.columns]
    head = text.removesuffix(f" ({', '.join(names)})")
    rows, separator, alias = head.rpartition(") AS ")
    if head == text or not separator or not text.startswith("("):  # unnamed, or in a CTE
        return text
    columns = ", ".join(f"column{at} AS {name}" for at, name in enumerate(names, start=1))
    return f"(SELECT {columns} FROM {rows})) AS {alias}"  # noqa: S608


def fetch(scope: Scope, query: Element) -> str:
    """Compile FETCH as LIMIT. Raises `CompileError` for WITH TIES and PERCENT."""
    count, offset, options = internals.fetch_of(query)
    if options["with_ties"]:
        raise refusal("FETCH ... WITH TIES")
    if options["percent"]:
        raise refusal("FETCH ... PERCENT")
    text = f"\n LIMIT {scope.sql(count)}"
    return text if offset is None else f"{text} OFFSET {scope.sql(offset)}"


def with_where(insert: Element) -> Element:
    """Give the SELECT of an upsert a WHERE; else SQLite takes the ON for that of a join."""
    query = insert.select
    if internals.is_upsert(insert):
        query = query.subquery().select() if isinstance(query, CompoundSelect) else query
        if isinstance(query, Select) and query.whereclause is None:
            return internals.changed(insert, select=query.where(true()))
    return insert


def with_old_rows(update: Element) -> Element:
    """Give an UPDATE a FROM if a value has a subquery, which must not see the rows that it changes.

    Only then does SQLite compute all values first.
    """
    for row in internals.rows_of(update):
        for value in row.values():
            is_computed = isinstance(value, ColumnElement) and not internals.is_plain_value(value)
            if is_computed and any(isinstance(x, SelectBase) for x in visitors.iterate(value)):
                return update.where(ONE_ROW.c.dqlite_one == literal_column("1"))
    return update
