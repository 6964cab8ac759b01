"""Takes SQLAlchemy's expressions apart."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from sqlalchemy import (
    BinaryExpression,
    Case,
    ColumnClause,
    ColumnElement,
    CompoundSelect,
    FunctionFilter,
    Grouping,
    Label,
    Over,
    ScalarSelect,
    SelectBase,
    TextClause,
    UnaryExpression,
)
from sqlalchemy.sql import operators
from sqlalchemy.sql.elements import ExpressionClauseList
from sqlalchemy.sql.functions import Function
from sqlalchemy.types import NullType

from ...common import internals

#: Any part of an expression. SQLAlchemy's own compiler takes these without types.
type Element = Any

ARITHMETIC: dict[object, str] = {
    operators.add: "+",
    operators.sub: "-",
    operators.mul: "*",
    operators.truediv: "/",
}
#: The sign of a comparison whose sides have changed places.
MIRRORED = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_RETURN_ANY_ARGUMENT = {"coalesce", "ifnull", "greatest", "least", "max", "min"}
_RETURN_FIRST_ARGUMENT = {"lag", "lead", "first_value", "last_value", "nth_value", "nullif"}
_WRAPPERS = (Grouping, Label)
_INTERVAL = re.compile(r"\s*interval\s*'((?:\s*(?:[-+] *)?\d+ *[a-z]+)+)\s*'\s*", re.IGNORECASE)
#: The arguments of `make_interval`.
_UNITS = ("year", "month", "week", "day", "hour", "minute", "second")
_SHORT_UNITS = {"mon": "month", "min": "minute", "sec": "second"}
_DIRECTIONS = (
    operators.asc_op,
    operators.desc_op,
    operators.nulls_first_op,
    operators.nulls_last_op,
)


def bare(element: Element) -> Element:
    """Return an expression without its parentheses and labels."""
    while isinstance(element, _WRAPPERS):
        element = element.element
    return element


def is_distinct(element: Element) -> bool:
    """Whether an element is `DISTINCT value`."""
    return isinstance(element, UnaryExpression) and element.operator is operators.distinct_op


def is_whole_number(element: Element) -> bool:
    """Whether an element is SQL such as `text("30")` or `literal_column("30")`."""
    return typed_text(element).removeprefix("-").isdigit()


def typed_text(element: Element) -> str:
    """Return the SQL of `text()` or `literal_column()`; for other elements it is empty."""
    if isinstance(element, ColumnClause):
        return element.name if element.is_literal else ""
    return element.text if isinstance(element, TextClause) else ""


def is_untyped_sql(element: Element) -> bool:
    """Whether an element is `text()`, or a `column()` without a type. SQLite gives its meaning."""
    is_sql = isinstance(element, ColumnClause | TextClause) and isinstance(element.type, NullType)
    return is_sql and not (isinstance(element, ColumnClause) and internals.proxied_by(element))


def interval_parts(element: Element) -> list[tuple[Element, str]]:
    """Return the numbers and units of `make_interval()`, or of `text("interval '1 month'")`."""
    name, arguments = call_of(element)
    if name == "make_interval":
        return list(zip(arguments, _UNITS, strict=False))
    found = _INTERVAL.fullmatch(typed_text(element))
    text = "".join(found[1].lower().split()) if found else ""
    words = re.findall(r"([-+]?\d+)([a-z]+?)s?(?![a-z])", text)
    pairs = [(number, _SHORT_UNITS.get(unit, unit)) for number, unit in words]
    are_known = all(unit in _UNITS for _, unit in pairs)
    return [(TextClause(number), unit) for number, unit in pairs if are_known]


def origins_of(element: Element) -> list[Element]:
    """Return the expression behind a label, DISTINCT, a scalar subquery or a subquery's column.

    Behind a UNION there is one for each part.
    """
    element = bare(element)
    parts: Sequence[Element] = ()
    if isinstance(element, ColumnClause):
        parts = internals.proxied_by(element)
    elif isinstance(element, ScalarSelect) and isinstance(element.element, SelectBase):
        parts = [*element.element.selected_columns][:1]
    elif is_distinct(element):
        parts = (element.element,)
    return [each for part in parts for each in origins_of(part)] or [element]


def sort_value(compiler: Any, key: Element) -> tuple[Element, list[Any]]:
    """Return the expression by which a key of ORDER BY sorts, and its directions from outside."""
    value, directions = internals.referred_to(compiler, key), []
    while isinstance(value, UnaryExpression) and value.modifier in _DIRECTIONS:
        directions.append(value.modifier)
        value = internals.referred_to(compiler, value.element)
    return value, directions


def operands_of(element: Element) -> Sequence[Element]:
    """Return the operands of `+`, `-`, `*` or `/`; other expressions have none."""
    if isinstance(element, BinaryExpression):
        return (element.left, element.right) if element.operator in ARITHMETIC else ()
    if isinstance(element, ExpressionClauseList):
        return element.clauses if element.operator in ARITHMETIC else ()
    if isinstance(element, UnaryExpression) and element.operator is operators.neg:
        return (element.element,)
    return ()


def arguments_of(function: Element) -> Sequence[Element]:
    """Return the arguments of a function. `next_value()` of a sequence has not even a list."""
    if not hasattr(function, "clause_expr"):
        return ()
    listed = function.clauses
    arguments: Sequence[Element] = getattr(listed, "element", listed).clauses  # before ORDER BY
    return arguments


def call_of(element: Element) -> tuple[str, Sequence[Element]]:
    """Return the function and the arguments of a call, which may have OVER and FILTER.

    The name is in lower case. For other expressions it is empty.
    """
    while isinstance(element, Over | FunctionFilter):
        element = element.element if isinstance(element, Over) else element.func
    if isinstance(element, Function) and not element.packagenames:
        return element.name.lower(), arguments_of(element)
    return "", ()


def with_call(element: Element, call: Function[Any]) -> Element:
    """Return `call` with the OVER and FILTER of another call."""
    if isinstance(element, Over):
        return internals.changed(element, element=with_call(element.element, call))
    if isinstance(element, FunctionFilter):
        return internals.changed(element, func=with_call(element.func, call))
    return call


def alternatives_of(element: Element) -> Sequence[Element]:
    """Return the values of which CASE, or a function such as `coalesce`, returns one."""
    if isinstance(element, Case):
        results = [result for _, result in element.whens]
        return results if element.else_ is None else [*results, element.else_]
    name, arguments = call_of(element)
    if name in _RETURN_FIRST_ARGUMENT:
        return arguments[:1]
    return arguments if name in _RETURN_ANY_ARGUMENT else ()


def column_at(query: Element, at: int, count: int) -> Element:
    """Return a column that stands for one of the `count` that a query has, in each part of a UNION.

    A part with another count has typed SQL, such as `*`, which hides the positions.
    """
    rows = [row for row in _selected(query) if len(row) == count]
    sources = [row[at] for row in rows if isinstance(row[at], ColumnElement)]
    return internals.standing_for(f"column{at}", sources)


def _selected(query: Element) -> list[list[Element]]:
    if isinstance(query, CompoundSelect):
        return [row for each in query.selects for row in _selected(each)]
    return [internals.all_selected(query)]
