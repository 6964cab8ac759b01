"""Chooses the type that reads a computed column of a result."""

from __future__ import annotations

from sqlalchemy import Cast, CompoundSelect, DateTime, Enum
from sqlalchemy.types import NullType

from ...common import internals
from ..inference.elements import Element, alternatives_of, bare, call_of, column_at, origins_of
from ..inference.kinds import TIMES, Type
from ..inference.scope import Scope
from ..numbers import decimals
from ..times.arithmetic import result_kind
from .casts import conversion
from .functions import SUPPLIED


def in_all_parts(scope: Scope, column: Element) -> Element:
    """Return the result's next column. If the statement is a UNION, it stands for each part."""
    query = scope.compiler.stack[0]["selectable"] if scope.compiler.stack else None
    if not isinstance(query, CompoundSelect):
        return column
    at, count = internals.next_result_position(scope.compiler), len(internals.all_selected(query))
    return column_at(query, at, count) if at < count else column


def result_type(scope: Scope, column: Element, guessed: Type) -> Type:
    """Return the type that reads a column; `guessed` is that of SQLAlchemy.

    Only times, a UNION that begins with NULL, and what this package computes get another.
    """
    if exact := decimals.result_type(scope, column, guessed):
        return exact
    kind, type_ = scope.inference.infer(column)
    if scope.is_like_file:
        is_wrong = scope.inference.is_aware((kind, type_)) and isinstance(guessed, DateTime)
    else:
        is_wrong = kind in TIMES or (isinstance(guessed, NullType) and len(origins_of(column)) > 1)
    if type_ is column.type or not (is_wrong or is_computed(scope, column)):
        return guessed
    # As with PostgreSQL's driver, such a value passes no decorator, and an enum is its label.
    plain: Type | None = scope.inference.plain_type(type_)
    return guessed if plain is None or isinstance(plain, Enum) else plain


def needs_label(scope: Scope, unary: Element) -> bool:
    """Whether a column such as `-length` or `DISTINCT cast(...)` needs a label.

    Without one, it would be read with the type of each column in its SQL.
    """
    value = bare(unary.element)
    is_converted = isinstance(value, Cast) and conversion(scope, value) is not None
    return is_converted or is_computed(scope, unary) or decimals.computes(scope, unary)


def is_computed(scope: Scope, element: Element) -> bool:
    """Whether an expression's value can come from our arithmetic or from one of our functions."""
    return any(
        result_kind(scope, source)
        or (call_of(source)[0] in SUPPLIED and not scope.is_like_file)
        or any(is_computed(scope, each) for each in alternatives_of(source))
        for source in origins_of(element)
    )
