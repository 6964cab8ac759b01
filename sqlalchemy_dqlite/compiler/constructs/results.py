"""Chooses the type that reads a computed column of a result."""

from __future__ import annotations

from sqlalchemy import Cast, DateTime, Enum

from ..inference.elements import Element, alternatives_of, bare, call_of, origin
from ..inference.kinds import Type
from ..inference.scope import Scope
from ..numbers import decimals
from ..times.arithmetic import result_kind
from .casts import conversion
from .functions import SUPPLIED


def result_type(scope: Scope, column: Element, guessed: Type) -> Type:
    """Return the type that reads a column; `guessed` is that of SQLAlchemy.

    Only what this package computes gets another: programs read `func.date(at)` as a text.
    """
    if exact := decimals.result_type(scope, column, guessed):
        return exact
    kind, type_ = scope.inference.infer(column)
    gains_zone = scope.inference.is_aware((kind, type_)) and isinstance(guessed, DateTime)
    if type_ is column.type or not (gains_zone or is_computed(scope, column)):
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
    source = origin(element)
    if result_kind(scope, source) or (call_of(source)[0] in SUPPLIED and not scope.is_like_file):
        return True
    return any(is_computed(scope, each) for each in alternatives_of(source))
