"""The kinds of values, and a quick test for expressions that need no inference."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum, auto
from typing import Any

from sqlalchemy import types
from sqlalchemy.sql import operators

from ...common import internals
from .elements import (
    ARITHMETIC,
    Element,
    alternatives_of,
    arguments_of,
)

type Type = types.TypeEngine[Any]


class Kind(IntEnum):
    """What a value stands for. Of several alternatives, the first kind holds the others' values."""

    DATETIME = auto()
    DATE = auto()
    TIME = auto()
    INTERVAL = auto()  #: stored as the time that long after 1970
    ENUM = auto()  #: a native `Enum` whose declared order is not alphabetical
    FRACTION = auto()
    INTEGER = auto()
    OTHER = auto()
    UNTYPED = auto()


DATETIME, DATE, TIME, INTERVAL, ENUM, FRACTION, INTEGER, OTHER, UNTYPED = Kind
NUMBERS = {INTEGER, FRACTION}
#: The kinds that are stored as the text of a time, with their types.
TIMES: dict[Kind, Type] = {
    INTERVAL: types.Interval(),
    DATETIME: types.DateTime(),
    DATE: types.Date(),
    TIME: types.Time(),
}
_ORDINARY_TYPES = {
    types.Integer, types.BigInteger, types.SmallInteger, types.Float, types.Double,
    types.String, types.Text, types.Unicode, types.UnicodeText, types.Boolean, types.Uuid,
    types.INTEGER, types.BIGINT, types.VARCHAR, types.TEXT,
}  # fmt: skip
_COMPUTING = {*ARITHMETIC, operators.floordiv, operators.mod}
_NEVER_ORDINARY = {"date_trunc", "lower", "make_interval", "upper"}
#: The signs of `astext`.
AS_TEXT = ("->>", "#>>")
BOOLEAN_AGGREGATES = {"bool_and": "min", "every": "min", "bool_or": "max"}


def is_ordinary(element: Element) -> bool:
    """Whether an expression is certainly a number, a text or the like, without a time or a decimal.

    Most are. This quick test spares them the inference, which would slow their compiling by half.
    """
    type_: Any = getattr(element, "type", None)
    if type(type_) not in _ORDINARY_TYPES or internals.has_variants(type_):
        return False
    form = element.__visit_name__
    if form in ("bindparam", "cast"):
        return True
    if form == "column":
        if type(type_) is types.Uuid and not type_.as_uuid:  # see `uuids`
            return False
        sources = internals.proxied_by(element)
        return not sources or are_ordinary(sources)
    if form == "binary":
        if getattr(element.operator, "opstring", None) in AS_TEXT:
            return False
        is_arithmetic = element.operator in _COMPUTING
        return not is_arithmetic or (is_ordinary(element.left) and is_ordinary(element.right))
    if form in ("grouping", "label"):
        return is_ordinary(element.element)
    if form == "case":
        return are_ordinary(alternatives_of(element))
    if form == "function":
        name = element.name.lower()
        return name == "count" or (
            name not in _NEVER_ORDINARY and are_ordinary(arguments_of(element))
        )
    return form == "expression_clauselist" and are_ordinary(element.clauses)


def are_ordinary(elements: Sequence[Element]) -> bool:
    """Whether `is_ordinary` holds for each of these."""
    return all(map(is_ordinary, elements))
