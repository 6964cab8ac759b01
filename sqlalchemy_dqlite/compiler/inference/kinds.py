"""Infers what an expression means from the types of its columns and parameters.

SQLAlchemy's own type for an expression can be a wrong guess. In a class body `at + timedelta` is an
`Interval`, since `at` has no type yet, and `avg(length)` has no type at all.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum, auto
from functools import cache
from typing import TYPE_CHECKING, Any

from sqlalchemy import BindParameter, ColumnClause, types
from sqlalchemy.dialects import sqlite
from sqlalchemy.sql import operators

from ...common import internals
from .elements import (
    ARITHMETIC,
    Element,
    alternatives_of,
    arguments_of,
    call_of,
    is_whole_number,
    operands_of,
    origin,
)

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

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
_BASES: dict[Kind, type | tuple[type, ...]] = {
    **{kind: type(type_) for kind, type_ in TIMES.items()},
    ENUM: types.Enum,
    INTEGER: types.Integer,
    FRACTION: (types.Numeric, types.Float),
    UNTYPED: types.NullType,
}
_FORMATS = {
    internals.storage_format(each) for each in (sqlite.DATETIME, sqlite.DATE, sqlite.TIME, object)
}
_ORDINARY_TYPES = {
    types.Integer, types.BigInteger, types.SmallInteger, types.Float, types.Double,
    types.String, types.Text, types.Unicode, types.UnicodeText, types.Boolean, types.Uuid,
    types.INTEGER, types.BIGINT, types.VARCHAR, types.TEXT,
}  # fmt: skip
_COMPUTING = {*ARITHMETIC, operators.floordiv, operators.mod}
BOOLEAN_AGGREGATES = {"bool_and": "min", "every": "min", "bool_or": "max"}

_SHIFTS = {
    (DATETIME, INTERVAL): DATETIME,
    (DATE, INTERVAL): DATETIME,
    (UNTYPED, INTERVAL): DATETIME,
    (TIME, INTERVAL): TIME,
    (INTERVAL, INTERVAL): INTERVAL,
    (DATE, INTEGER): DATE,
}
_DIFFERENCES = {
    (DATETIME, DATETIME): INTERVAL,
    (DATETIME, DATE): INTERVAL,
    (DATE, DATETIME): INTERVAL,
    (TIME, TIME): INTERVAL,
    (DATE, DATE): INTEGER,
}
_SCALINGS = {(INTERVAL, factor): INTERVAL for factor in (*NUMBERS, UNTYPED)}
#: PostgreSQL's operators for times, by their operands.
_RESULTS = {
    "+": {**_SHIFTS, (DATE, TIME): DATETIME},
    "-": {**_SHIFTS, **_DIFFERENCES},
    "*": _SCALINGS,
    "/": _SCALINGS,
}
#: The operands of a sum or a product may come in any order. `_RESULTS` has them in this one.
_ORDERS = {"+": (DATE, INTEGER, DATETIME, TIME, UNTYPED, *Kind), "*": (INTERVAL, *Kind)}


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
        sources = internals.sources_of(element)
        return not sources or are_ordinary(sources)
    if form == "binary":
        is_arithmetic = element.operator in _COMPUTING
        return not is_arithmetic or (is_ordinary(element.left) and is_ordinary(element.right))
    if form in ("grouping", "label"):
        return is_ordinary(element.element)
    if form == "case":
        return are_ordinary(alternatives_of(element))
    if form == "function":
        name = element.name.lower()
        return name == "count" or (name != "date_trunc" and are_ordinary(arguments_of(element)))
    return form == "expression_clauselist" and are_ordinary(element.clauses)


def are_ordinary(elements: Sequence[Element]) -> bool:
    """Whether `is_ordinary` holds for each of these."""
    return all(map(is_ordinary, elements))


class Inference:
    """Finds the types and kinds of one statement's expressions."""

    def __init__(self, dialect: Dialect) -> None:
        """Begin with nothing known. `dialect` chooses among the variants of a type."""
        self._dialect = dialect
        # The element is kept, so that no other gets its id.
        self._computed: dict[int, tuple[Element, Kind | None]] = {}
        #: The same for `decimal_kinds.number_of`.
        self.numbers: dict[int, tuple[Element, int]] = {}

    def kind(self, element: Element) -> Kind:
        """Return what an expression's value stands for."""
        return self.infer(element)[0]

    def infer(self, element: Element) -> tuple[Kind, Type]:
        """Return the kind and the type of an expression. A type of the program's own stays."""
        declared = getattr(element, "type", types.NULLTYPE)
        kind = self.kind_of_type(declared)
        given = kind, declared
        if kind is not OTHER and not isinstance(element, BindParameter):
            derived = self._derive(origin(element), kind)
            if derived and (
                derived[0] is not kind or self.is_aware(derived) > self.is_aware(given)
            ):
                return derived
        return given

    def is_aware(self, inferred: tuple[Kind, Type]) -> bool:
        """Whether a result of `infer` is a time with a zone, which also holds a naive one."""
        return inferred[0] is DATETIME and bool(self.plain_type(inferred[1]).timezone)

    def computed(self, element: Element) -> Kind | None:
        """Return the kind of the result if an operator or aggregate computes with times."""
        known = self._computed.get(id(element))
        if known is None:
            known = self._computed[id(element)] = element, self._result(element)
        return known[1]

    def kind_of_type(self, type_: Type) -> Kind:
        """Return the kind of a type's values."""
        plain = self.plain_type(type_)
        kind = _kind_of_class(plain.__class__)
        if kind is ENUM:
            return ENUM if plain.native_enum and plain.enums != sorted(plain.enums) else OTHER
        return OTHER if kind in TIMES and internals.storage_format(plain) not in _FORMATS else kind

    def plain_type(self, type_: Type) -> Any:
        """Return what a decorator or variant stands for; None if it has its own way to store."""
        if type(type_).__module__ == types.Integer.__module__ and not internals.has_variants(type_):
            return type_  # one of SQLAlchemy's own, as most are
        type_ = type_.dialect_impl(self._dialect)
        while isinstance(type_, types.TypeDecorator):
            decorator = type(type_)
            if decorator.bind_processor is types.Interval.bind_processor:
                break
            if (
                decorator.bind_processor is not types.TypeDecorator.bind_processor
                or decorator.bind_expression is not types.TypeDecorator.bind_expression
            ):
                return None
            type_ = type_.impl_instance
        return type_

    def _derive(self, source: Element, declared: Kind) -> tuple[Kind, Type] | None:
        """Return the kind and type that follow from an expression's parts, if any do."""
        if declared is UNTYPED and is_whole_number(source):
            return INTEGER, types.Integer()
        if isinstance(source, ColumnClause):
            return (self.kind_of_type(source.type), source.type) if declared is UNTYPED else None
        if kind := self.computed(source):
            return self._like(kind, operands_of(source))

        name, arguments = call_of(source)
        if name == "date_trunc" and arguments:
            is_length = self.kind(arguments[-1]) is INTERVAL
            return self._like(INTERVAL if is_length else DATETIME, arguments)
        if declared is UNTYPED and name in BOOLEAN_AGGREGATES:
            return OTHER, types.Boolean()
        if declared is UNTYPED and name == "abs" and arguments:
            return found if (found := self.infer(arguments[0]))[0] in NUMBERS else None
        if declared is UNTYPED and name == "date" and len(arguments) == 1:
            return (DATE, TIMES[DATE]) if self.kind(arguments[0]) in (DATETIME, DATE) else None
        if declared is UNTYPED or declared in TIMES:
            candidates = map(self.infer, alternatives_of(source))
            return min(
                candidates, key=lambda each: (each[0], not self.is_aware(each)), default=None
            )
        return None

    def _like(self, kind: Kind, parts: Sequence[Element]) -> tuple[Kind, Type]:
        """Return a kind with the type of a part of that kind, which may have a time zone."""
        same = (each for each in map(self.infer, parts) if each[0] is kind)
        return next(same, (kind, TIMES.get(kind, types.Integer())))

    def _result(self, element: Element) -> Kind | None:
        operands = operands_of(element)
        if not operands:
            name, arguments = call_of(element)
            operands = arguments if name in ("sum", "avg") and len(arguments) == 1 else ()
        kinds = [*map(self.kind, operands)]
        if len(kinds) <= 1:
            return INTERVAL if kinds in ([INTERVAL], [TIME]) else None

        sign = ARITHMETIC[element.operator]
        if sign in "+*":
            kinds.sort(key=_ORDERS[sign].index)
        result: Kind | None = kinds[0]
        for kind in kinds[1:]:
            result = result and _RESULTS[sign].get((result, kind))
        return result


@cache
def _kind_of_class(class_: type) -> Kind:
    return next((kind for kind, base in _BASES.items() if issubclass(class_, base)), OTHER)
