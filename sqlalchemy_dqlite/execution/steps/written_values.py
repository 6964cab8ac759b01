"""Finds the values that an INSERT, UPDATE or upsert stores, each with its column."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sqlalchemy import (
    BindParameter,
    Cast,
    ClauseElement,
    ColumnClause,
    CompoundSelect,
    ScalarSelect,
    TextClause,
    TypeCoerce,
    Values,
)
from sqlalchemy.sql import visitors

from ...common import internals
from ...compiler.inference.elements import Element, alternatives_of, bare, call_of

#: A column, the name of the parameter that it gets, and that parameter. The name is None for a
#: value that is a part of the statement, or of its SQL.
Written = tuple[Element, str | None, BindParameter[Any]]


def written_values(compiled: Element) -> Iterator[Written]:
    """Yield what a compiled statement stores. Conditions and operands store nothing."""
    statement = compiled.compile_state.statement
    computed = set()
    for column, value, name in _assignments(statement):
        if name is not None and not isinstance(value, BindParameter):
            computed.add(column.key)
        if not isinstance(value, ClauseElement) and name in compiled.binds:
            yield column, name, compiled.binds[name]
            continue
        for parameter in _parameters(value, column):
            if (used := compiled.binds.get(parameter.key)) is not None:
                yield column, compiled.bind_names[used], used
            elif compiled.cache_key is None:  # else the next execution may have another value
                yield column, None, parameter

    # SQLAlchemy makes these parameters itself: for the keys of `execute()`, and for defaults.
    columns = internals.target_of(statement).c
    given = compiled.column_keys if getattr(statement, "select", None) is None else None
    keys = [key for key in given or () if key in columns and key not in computed]
    defaults = (*compiled.insert_prefetch, *compiled.update_prefetch)
    for column in (*(columns[key] for key in keys), *defaults):
        if column.key in compiled.binds:
            yield getattr(column, "original", column), column.key, compiled.binds[column.key]


def written_literals(statement: Element) -> Iterator[Written]:
    """Yield what a statement stores if it is compiled without parameters, as for a script."""
    for column, value, _ in _assignments(statement):
        yield from ((column, None, parameter) for parameter in _parameters(value, column))


def _assignments(statement: Element) -> Iterator[tuple[Element, Element, str | None]]:
    """Yield each column and its value; in VALUES and SET, with the name that a plain one gets."""
    columns = internals.target_of(statement).c
    pairs: list[tuple[Any, Any, str | None]] = [
        (key, value, f"_m{number}")
        for number, row in enumerate(internals.rows_of(statement))
        for key, value in row.items()
    ]
    if getattr(statement, "select", None) is not None:
        for at, key in enumerate(internals.select_names(statement)[0]):
            pairs += [(key, value, "") for value in _selected(statement.select, at)]
    if statement.is_insert and internals.is_upsert(statement):
        for part in visitors.iterate(statement):
            update = dict(getattr(part, "update_values_to_set", ()))
            pairs += [(key, value, None) for key, value in update.items()]

    for key, value, suffix in pairs:
        column = columns.get(key if isinstance(key, str) else key.key)
        if column is not None:
            yield column, value, None if suffix is None else column.key + suffix


def _parameters(value: Element, column: Element) -> Iterator[BindParameter[Any]]:
    """Yield the parameters of which an expression returns one. A plain value becomes one."""
    value = bare(value.__clause_element__() if hasattr(value, "__clause_element__") else value)
    if not isinstance(value, ClauseElement):
        yield BindParameter(None, value, column.type, unique=True)
    elif isinstance(value, BindParameter):
        yield value
    else:
        for part in _results(value):
            yield from _parameters(part, column)


def _results(value: Element) -> list[Element]:
    """Return the parts of an expression that it may return as they are."""
    if isinstance(value, TypeCoerce):
        return [value.typed_expression]
    if isinstance(value, Cast):  # it gives its own type to a plain value
        is_plain = isinstance(value.clause, BindParameter) and value.clause.type is value.type
        return [value.clause] if is_plain else []
    if isinstance(value, ScalarSelect):
        return _selected(value.element, 0)
    if isinstance(value, ColumnClause):
        if isinstance(value.table, Values):
            at = value.table.c.keys().index(value.key)
            return [
                BindParameter(None, each, value.type, unique=True)
                for row in internals.data_of(value.table)
                if not isinstance(each := row[at], ClauseElement)
            ]
        return [*internals.proxied_by(value)[:1]]
    name, arguments = call_of(value)
    if name == "iif":
        return [*arguments[1:]]
    # These compare their arguments too: `nullif(text, "")` never returns the empty text.
    return (
        [] if name in ("max", "min", "greatest", "least", "nullif") else [*alternatives_of(value)]
    )


def _selected(query: Element, at: int) -> list[Element]:
    """Return the expressions that fill a column of a query's result."""
    if not isinstance(query, CompoundSelect):
        selected = internals.all_selected(query) if hasattr(query, "selected_columns") else []
        is_known = not any(isinstance(each, TextClause) and "*" in each.text for each in selected)
        return selected[at : at + 1] if is_known else []
    parts = query.selects if query.keyword.value.startswith("UNION") else query.selects[:1]
    return [value for part in parts for value in _selected(part, at)]
