"""Takes apart the expressions that may compute with decimals."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import IntEnum, auto

from sqlalchemy import (
    BinaryExpression,
    Case,
    Cast,
    ColumnClause,
    TableClause,
    TextClause,
)
from sqlalchemy.sql import operators

from .elements import Element, alternatives_of, call_of, operands_of, origins_of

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


class Number(IntEnum):
    """How an expression computes. A result is of the last of these that an operand has."""

    WHOLE = auto()  #: also what has no type
    RATIO = auto()  #: a quotient or an average of integers; exact only beside a decimal
    LITERAL = auto()  #: has a Python float, which beside a decimal means what was typed
    DECIMAL = auto()
    FLOAT = auto()
    OTHER = auto()  #: no number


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
    """Yield the `origins_of` an expression, also behind a function that returns a row's value."""
    for origin in origins_of(element):
        name, arguments = call_of(origin)
        if arguments and (name in _OF_A_ROW or (name in _EXTREMES and len(arguments) == 1)):
            yield from sources_of(arguments[0])
        else:
            yield origin


def is_stored(element: Element) -> bool:
    """Whether an expression is the column of a table, in which floats may have left errors."""
    return isinstance(element, ColumnClause) and isinstance(element.table, TableClause)


def is_typed_sql(element: Element) -> bool:
    """Whether an element is `text()` or `literal_column()`."""
    is_literal = isinstance(element, ColumnClause) and element.is_literal and element.name != "*"
    return is_literal or isinstance(element, TextClause)


def unrounded_parts(element: Element) -> Iterator[Element]:
    """Yield an expression and its parts, without those whose last digits are rounded off."""
    pending, seen = [element], set()  # a chain of subqueries may use a part in many ways
    while pending:
        for source in sources_of(pending.pop()):
            if source not in seen:
                seen.add(source)
                yield source
                pending += () if is_rounded(source) else inputs_of(source)


def has_quotient(element: Element) -> bool:
    """Whether a value depends on a division, and so has no last digit that could be kept."""
    return any(map(divides, unrounded_parts(element)))


def is_rounded(element: Element) -> bool:
    """Whether an expression rounds its input."""
    return isinstance(element, Cast) or call_of(element)[0] in ("round", "floor", "ceil", "trunc")


def divides(element: Element) -> bool:
    """Whether an expression is a quotient or an average."""
    is_quotient = isinstance(element, BinaryExpression) and element.operator is operators.truediv
    return is_quotient or call_of(element)[0] == "avg"
