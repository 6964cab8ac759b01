"""Finds out which expressions PostgreSQL would compute as decimals, and how many places they have.

SQLAlchemy's type of an expression is that of one operand, or is missing, as for `round()`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum, auto
from typing import Any

from sqlalchemy import (
    BinaryExpression,
    BindParameter,
    Case,
    Cast,
    ColumnClause,
    Extract,
    ScalarSelect,
    SelectBase,
    TableClause,
    TextClause,
)
from sqlalchemy.sql import operators

from ...common import internals
from ...types.decimals import is_decimal_type, scale_of
from .elements import Element, alternatives_of, bare, call_of, is_distinct, operands_of
from .kinds import FRACTION, INTEGER, UNTYPED
from .scope import Scope

#: The members' function for each operator is `numeric_` and this name.
OPERATORS: dict[object, str] = {
    operators.add: "add",
    operators.sub: "sub",
    operators.mul: "mul",
    operators.truediv: "div",
    operators.floordiv: "floordiv",
    operators.mod: "mod",
}
#: SQLite's functions that are right for decimals, if they get the numbers that those stand for.
OF_NEAREST = {
    "ceil", "ceiling", "floor", "greatest", "least", "max", "min", "nullif", "sign", "trunc",
}  # fmt: skip
_OF_FIRST = {"abs", "avg", "round", "sum"}
_OF_ALL = {"coalesce", "ifnull", "mod", *OF_NEAREST}
#: These return the value of one row as it is, if they have one argument.
_EXTREMES = {"max", "min"}
_OF_A_ROW = {"first_value", "lag", "last_value", "lead", "nth_value"}
_GIVE_FLOATS = {"exp", "ln", "log", "log10", "pow", "power", "sqrt"}
_ONE_WORD = re.compile(r'[\w."]+')


class Number(IntEnum):
    """How an expression computes. A result is of the last of these that an operand has."""

    WHOLE = auto()  #: also what has no type
    RATIO = auto()  #: a quotient or an average of integers; exact only beside a decimal
    LITERAL = auto()  #: has a Python float, which beside a decimal means what was typed
    DECIMAL = auto()
    FLOAT = auto()
    OTHER = auto()  #: no number


def number_of(scope: Scope, element: Element) -> Number:
    """Return how an expression computes."""
    known = scope.inference.numbers
    if id(element) not in known:  # the element is kept, so that no other gets its id
        known[id(element)] = element, max(_number(scope, each) for each in sources_of(element))
    return Number(known[id(element)][1])


def are_decimals(scope: Scope, values: Iterable[Element]) -> bool:
    """Whether PostgreSQL computes with these values as decimals."""
    return not scope.is_like_file and max(number_of(scope, v) for v in values) is Number.DECIMAL


def decimal_type(scope: Scope, element: Element) -> Any:
    """Return the type of an expression if that is a decimal, else None."""
    type_ = getattr(element, "type", None)
    plain = None if type_ is None else scope.inference.plain_type(type_)
    return plain if is_decimal_type(plain) else None


def inputs_of(element: Element) -> Sequence[Element]:
    """Return the values from which an expression computes or chooses its own, if we compile it."""
    if isinstance(element, BinaryExpression):
        return (element.left, element.right) if element.operator in OPERATORS else ()
    if isinstance(element, Cast):
        return (element.clause,)
    if isinstance(element, Case):
        return alternatives_of(element)
    name, arguments = call_of(element)
    if name in _OF_FIRST:
        return arguments[:1]
    if name in _OF_ALL and not (name in _EXTREMES and len(arguments) == 1):
        return arguments
    return operands_of(element)


def sources_of(element: Element) -> Iterator[Element]:
    """Yield the expressions whose values an expression passes on, as a subquery's column does."""
    element = bare(element)
    name, arguments = call_of(element)
    parts: Sequence[Element] = ()
    if isinstance(element, ColumnClause):
        parts = internals.sources_of(element)
    elif isinstance(element, ScalarSelect) and isinstance(element.element, SelectBase):
        parts = [*element.element.selected_columns][:1]
    elif is_distinct(element):
        parts = (element.element,)
    elif name in _OF_A_ROW or (name in _EXTREMES and len(arguments) == 1):
        parts = arguments[:1]
    if not parts:
        yield element
    for part in parts:
        yield from sources_of(part)


def is_stored(element: Element) -> bool:
    """Whether an expression is the column of a table, in which floats may have left errors."""
    return isinstance(element, ColumnClause) and isinstance(element.table, TableClause)


def is_typed_sql(element: Element) -> bool:
    """Whether an element is `text()` or `literal_column()`."""
    is_literal = isinstance(element, ColumnClause) and element.is_literal and element.name != "*"
    return is_literal or isinstance(element, TextClause)


def places_of(scope: Scope, element: Element) -> int | None:
    """Return the most places that an exact value can have, if the types tell that."""
    found = [_places(scope, each) for each in sources_of(element)]
    return None if None in found else max(each or 0 for each in found)


def unrounded_parts(element: Element) -> Iterator[Element]:
    """Yield an expression and its parts, without those whose last digits are rounded off."""
    for source in sources_of(element):
        yield source
        for each in () if is_rounded(source) else inputs_of(source):
            yield from unrounded_parts(each)


def has_quotient(element: Element) -> bool:
    """Whether a value depends on a division, and so has no last digit that could be kept."""
    return any(map(_divides, unrounded_parts(element)))


def is_rounded(element: Element) -> bool:
    """Whether an expression rounds its input."""
    return isinstance(element, Cast) or call_of(element)[0] in ("round", "floor", "ceil", "trunc")


def _divides(element: Element) -> bool:
    is_quotient = isinstance(element, BinaryExpression) and element.operator is operators.truediv
    return is_quotient or call_of(element)[0] == "avg"


def _number(scope: Scope, source: Element) -> Number:
    if kind := scope.inference.computed(source):  # with times
        return Number.WHOLE if kind is INTEGER else Number.OTHER
    if not isinstance(source, Cast) and (inputs := inputs_of(source)):
        least = Number.RATIO if _divides(source) else Number.WHOLE
        return max(least, *(number_of(scope, each) for each in inputs))

    if is_typed_sql(source) and not _ONE_WORD.fullmatch(str(source)):
        return Number.OTHER  # it may bind more loosely than the operator beside it
    if decimal_type(scope, source):
        return Number.DECIMAL
    kind = scope.kind(source)
    if kind is FRACTION:
        return Number.LITERAL if isinstance(source, BindParameter) else Number.FLOAT
    if isinstance(source, Extract) and source.field.lower() == "epoch":
        return Number.RATIO if scope.inference.computed(bare(source.expr)) else Number.WHOLE
    if kind is UNTYPED and call_of(source)[0] in _GIVE_FLOATS:
        return Number.FLOAT
    return Number.WHOLE if kind in (INTEGER, UNTYPED) else Number.OTHER


def _places(scope: Scope, source: Element) -> int | None:
    inputs = inputs_of(source)
    if isinstance(source, Cast) or not inputs or scope.inference.computed(source):
        if type_ := decimal_type(scope, source):
            return scale_of(type_) if is_stored(source) or isinstance(source, Cast) else None
        is_whole = scope.kind(source) is INTEGER and number_of(scope, source) is Number.WHOLE
        return 0 if is_whole else None

    found = [places_of(scope, each) for each in inputs]
    if None in found or _divides(source):
        return None
    combine = sum if getattr(source, "operator", None) is operators.mul else max
    return combine([each or 0 for each in found])
