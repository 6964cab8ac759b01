"""Fits a computed time or number to the column that stores it, as PostgreSQL does.

A whole time in a `Date` column would make its row unreadable. SQLAlchemy has no hook for "this
value goes into that column", so the compiler gets a copy of the statement that has casts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sqlalchemy import BindParameter, ColumnElement, cast, select, text, true, type_coerce
from sqlalchemy.types import NullType

from ...common import internals
from ..inference.elements import Element, column_at
from ..inference.kinds import DATE, DATETIME, INTERVAL, NUMBERS, TIME, TIMES, is_ordinary
from ..inference.scope import Scope
from ..numbers import decimal_assignments
from ..numbers.decimal_assignments import may_need_rounding
from ..times.spellings import CLOCKS
from .results import is_computed

#: The kinds of a column and of a value that needs a cast for it.
_CASTS = {(DATE, DATETIME), (TIME, DATETIME), (DATETIME, DATE)}
#: Values by their columns, or by the keys of those.
Row = Mapping[Any, Any]


def may_need_casts(statement: Element, default: str) -> bool:
    """Whether `fitted_statement` has to see a statement. Most have only plain values."""
    if getattr(statement, "select", None) is not None:
        return True
    table = internals.target_of(statement)
    for column, sql in _sql_defaults(table, default).items():
        is_alike = isinstance(sql, CLOCKS) and type(sql.type) is type(column.type)
        if not is_alike and _may_change(table, column, sql):
            return True
    rows = internals.rows_of(statement)
    return any(_may_change(table, key, value) for row in rows for key, value in row.items())


def fitted_statement(scope: Scope, statement: Element, default: str) -> Element:
    """Return an INSERT or UPDATE whose values fit; `default` is `default` or `onupdate`."""
    table = internals.target_of(statement)
    defaults = _fitted(scope, table, _sql_defaults(table, default))
    if getattr(statement, "select", None) is not None:
        return _fitted_select(scope, statement, defaults)

    rows, keys = internals.rows_of(statement), scope.compiler.column_keys
    if not rows and keys is None:  # compiled with a parameter for each column
        return statement
    rows = rows or [{}]
    changes = [_fitted(scope, table, row) for row in rows]
    for row, change in zip(rows, changes, strict=True) if defaults else ():
        given = {*(keys or ()), *(getattr(key, "key", key) for key in row)}
        change |= {column: sql for column, sql in defaults.items() if column.key not in given}
    if not any(changes):
        return statement
    return internals.with_rows(
        statement, [{**row, **new} for row, new in zip(rows, changes, strict=True)]
    )


def fitted_upsert(scope: Scope, clause: Element) -> Element:
    """Return an ON CONFLICT DO UPDATE whose values fit."""
    table = internals.compiled_statement(scope.compiler).table
    values = dict(clause.update_values_to_set)
    # SQLAlchemy stores these by parameters that have other names than their columns.
    given = {key: internals.as_expression(value) for key, value in values.items()}
    changes = _fitted(scope, table, given, is_upsert=True)
    return internals.changed(clause, update_values_to_set=values | changes) if changes else clause


def _sql_defaults(table: Element, default: str) -> Row:
    """Return those values of `default` or `onupdate` that are SQL, by their columns."""
    return {
        column: generator.arg
        for column in table.c
        if (generator := getattr(column, default, None)) is not None and generator.is_clause_element
    }


def _fitted_select(scope: Scope, insert: Element, defaults: Row) -> Element:
    """Return an INSERT ... SELECT whose columns fit."""
    names, has_defaults = internals.select_names(insert)
    # Typed SQL, such as `0` or `*`, has no names. So the columns get some by their positions.
    values: dict[Any, Any] = {
        name: column_at(insert.select, at, len(names)) for at, name in enumerate(names)
    }
    missing = {
        key.key: sql for key, sql in defaults.items() if has_defaults and key.key not in values
    }
    if not (changes := _fitted(scope, insert.table, values) | missing):
        return insert
    head = ", ".join(f"NULL AS {each.name}" for each in values.values())
    named = select(text(f"{head} WHERE 0 UNION ALL SELECT *"))
    rows = named.select_from(insert.select.subquery()).subquery()
    values |= changes
    # Without WHERE, SQLite would take the ON of an upsert for that of a join.
    query = select(*values.values()).select_from(rows).where(true())
    return internals.with_select(insert, [*values], query)


def _fitted_time(scope: Scope, column: Element, value: Element) -> Element:
    """Return a time that fits its column; that is the very same if it needs no change."""
    source = scope.kind(value)
    if source not in TIMES or (scope.is_like_file and not is_computed(scope, value)):
        return value
    kind = scope.kind(column)
    if (kind, source) in _CASTS:
        return cast(value, TIMES[kind])
    if source is INTERVAL and kind in NUMBERS and is_computed(scope, value):
        return type_coerce(value, column.type)  # the times are stored as numbers
    return value


def _column(table: Element, key: Element) -> Element:
    return table.c.get(key) if isinstance(key, str) else key


def _may_change(table: Element, key: Element, value: object) -> bool:
    if not isinstance(value, ColumnElement) or internals.is_plain_value(value):
        return False
    return _may_be_time(value) or may_need_rounding(_column(table, key), value)


def _may_be_time(value: Element) -> bool:
    if isinstance(value, BindParameter) and isinstance(value.type, NullType):
        return False  # it gets its column's type
    return not is_ordinary(value)


def _fitted(scope: Scope, table: Element, row: Row, *, is_upsert: bool = False) -> dict[Any, Any]:
    """Return those values of a row that have to change."""
    changes: dict[Any, Any] = {}
    for key, value in row.items():
        if not _may_change(table, key, value):
            continue
        column = _column(table, key)
        fitted = _fitted_time(scope, column, value) if _may_be_time(value) else value
        fitted = decimal_assignments.fitted(scope, column, fitted)
        if fitted is value:
            continue
        # A parameter of the execution replaces a bare value by its column's name.
        is_bare = isinstance(value, BindParameter) and value.unique and not is_upsert
        if not (is_bare and column.key in (scope.compiler.column_keys or ())):
            changes[key] = fitted
    return changes
