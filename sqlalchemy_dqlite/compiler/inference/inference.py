"""Infers the kind, the type and the places of an expression from its columns and parameters.

SQLAlchemy's own type for an expression can be a wrong guess. In a class body `at + timedelta` is an
`Interval`, since `at` has no type yet. `avg(length)` and `round(price)` have no type at all, and a
UNION has that of its first part.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from functools import cache, wraps
from typing import TYPE_CHECKING, Any

from sqlalchemy import BindParameter, Cast, ColumnClause, Extract, Null, types
from sqlalchemy.dialects import sqlite
from sqlalchemy.sql import functions, operators

from ...common import internals
from ...types.decimals import is_decimal_type, scale_of
from .decimal_kinds import Number, divides, inputs_of, is_stored, is_typed_sql, sources_of
from .elements import (
    ARITHMETIC,
    Element,
    alternatives_of,
    bare,
    call_of,
    interval_parts,
    is_whole_number,
    operands_of,
    origins_of,
)
from .kinds import (
    BOOLEAN_AGGREGATES,
    DATE,
    DATETIME,
    ENUM,
    FRACTION,
    INTEGER,
    INTERVAL,
    NUMBERS,
    OTHER,
    TIME,
    TIMES,
    UNTYPED,
    Kind,
    Type,
)

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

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
_GIVE_FLOATS = {"exp", "ln", "log", "log10", "pi", "pow", "power", "random", "sqrt"}
_ONE_WORD = re.compile(r'[\w."]+')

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


def remembered[T](method: Callable[[Inference, Element], T]) -> Callable[[Inference, Element], T]:
    """Answer once for each element: a chain of subqueries may use it in many ways."""

    @wraps(method)
    def answer(self: Inference, element: Element) -> T:
        key = method, id(element)
        if key not in self.known:  # the element is kept, so that no other gets its id
            self.known[key] = element, method(self, element)
        found: T = self.known[key][1]
        return found

    return answer


class Inference:
    """Answers all questions about the values of one statement's expressions."""

    def __init__(self, dialect: Dialect) -> None:
        """Begin with nothing known. `dialect` chooses among the variants of a type."""
        self._dialect = dialect
        self.known: dict[object, tuple[Element, Any]] = {}

    def kind(self, element: Element) -> Kind:
        """Return what an expression's value stands for."""
        return self.infer(element)[0]

    @remembered
    def infer(self, element: Element) -> tuple[Kind, Type]:
        """Return the kind and the type of an expression. A type of the program's own stays."""
        declared = getattr(element, "type", types.NULLTYPE)
        given = self.kind_of_type(declared), declared
        if given[0] is OTHER and getattr(declared, "__visit_name__", "") == "INTERVAL":
            given = UNTYPED, declared  # a sum of PostgreSQL's intervals has lost their variant
        if given[0] is OTHER or isinstance(element, BindParameter):
            return given

        first, *others = origins_of(element)
        derived = self._of_union((first, *others)) if others else self._derive(first, given[0])
        if derived and (
            derived[0] is not given[0] or self.is_aware(derived) > self.is_aware(given)
        ):
            return derived
        return given

    @remembered
    def number(self, element: Element) -> Number:
        """Return how an expression computes."""
        return max(map(self._number, sources_of(element)))

    @remembered
    def places(self, element: Element) -> int | None:
        """Return the most places that an exact value can have, if the types tell that."""
        found = [*map(self._places, sources_of(element))]
        return None if None in found else max(each or 0 for each in found)

    def decimal_type(self, element: Element) -> Any:
        """Return the type of an expression if that is a decimal, else None."""
        type_ = getattr(element, "type", None)
        plain = None if type_ is None else self.plain_type(type_)
        return plain if is_decimal_type(plain) else None

    def is_aware(self, inferred: tuple[Kind, Type]) -> bool:
        """Whether a result of `infer` is a time with a zone, which also holds a naive one."""
        return inferred[0] is DATETIME and bool(self.plain_type(inferred[1]).timezone)

    def is_instant(self, element: Element) -> bool:
        """Whether PostgreSQL takes a value for a time with a zone. That includes `now()`."""
        if self.is_aware(self.infer(element)) or self.kind(element) is DATE:
            return True
        return any(map(self._has_instant, origins_of(element)))

    def _has_instant(self, source: Element) -> bool:
        name, arguments = call_of(source)
        parts = arguments[1:] if name == "date_trunc" else operands_of(source)
        kinds = (DATETIME, DATE) if name == "date_trunc" else (DATETIME,)
        times = (x for x in (*parts, *alternatives_of(source)) if self.kind(x) in kinds)
        is_clock = isinstance(source, functions.now | functions.current_timestamp)
        return is_clock or any(map(self.is_instant, times))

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
        if interval_parts(source):
            return INTERVAL, TIMES[INTERVAL]
        if isinstance(source, ColumnClause):
            return (self.kind_of_type(source.type), source.type) if declared is UNTYPED else None
        if kind := self.computed(source):
            return self._like(kind, operands_of(source))
        return self._of_call(source, declared)

    def _of_call(self, source: Element, declared: Kind) -> tuple[Kind, Type] | None:
        name, arguments = call_of(source)
        if name == "timezone" and arguments[1:] and self.kind(arguments[1]) in (DATETIME, DATE):
            return DATETIME, types.DateTime(not self.is_instant(arguments[1]))
        if name == "date_trunc" and arguments[2:]:
            return DATETIME, types.DateTime(True)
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
            return self._widest(alternatives_of(source))
        return None

    def _of_union(self, parts: Sequence[Element]) -> tuple[Kind, Type] | None:
        """Return what `_widest` does. No other type holds a text, as in a row of totals."""
        return self._widest([each for each in parts if self.kind(each) is OTHER] or parts)

    def _widest(self, values: Iterable[Element]) -> tuple[Kind, Type] | None:
        """Return the kind and the type that hold each of these values."""
        found = map(self.infer, values)
        return min(found, key=lambda each: (each[0], not self.is_aware(each)), default=None)

    def _like(self, kind: Kind, parts: Sequence[Element]) -> tuple[Kind, Type]:
        """Return a kind with the type of a part of that kind, which may have a time zone."""
        same = (each for each in map(self.infer, parts) if each[0] is kind)
        return next(same, (kind, TIMES.get(kind, types.Integer())))

    @remembered
    def computed(self, element: Element) -> Kind | None:
        """Return the kind of the result if an operator or aggregate computes with times."""
        operands = operands_of(element)
        if not operands:
            if interval_parts(element):
                return INTERVAL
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

    def _number(self, source: Element) -> Number:
        if kind := self.computed(source):  # with times
            return Number.WHOLE if kind is INTEGER else Number.OTHER
        if not isinstance(source, Cast) and (inputs := inputs_of(source)):
            return max(Number.RATIO if divides(source) else Number.WHOLE, *map(self.number, inputs))

        if is_typed_sql(source) and not _ONE_WORD.fullmatch(str(source)):
            return Number.OTHER  # it may bind more loosely than the operator beside it
        if self.decimal_type(source):
            return Number.DECIMAL
        kind = self.kind(source)
        if kind is FRACTION:
            return Number.LITERAL if isinstance(source, BindParameter) else Number.FLOAT
        if isinstance(source, Extract) and source.field.lower() == "epoch":
            return Number.RATIO if self.computed(bare(source.expr)) else Number.WHOLE
        if kind is UNTYPED and call_of(source)[0] in _GIVE_FLOATS:
            return Number.FLOAT
        return Number.WHOLE if kind in (INTEGER, UNTYPED) else Number.OTHER

    def _places(self, source: Element) -> int | None:
        inputs = inputs_of(source)
        if isinstance(source, Cast) or not inputs or self.computed(source):
            if type_ := self.decimal_type(source):
                return scale_of(type_) if is_stored(source) or isinstance(source, Cast) else None
            is_whole = self.kind(source) is INTEGER and self.number(source) is Number.WHOLE
            return 0 if is_whole or isinstance(source, Null) else None

        found = [*map(self.places, inputs)]
        if None in found or divides(source):
            return None
        combine = sum if getattr(source, "operator", None) is operators.mul else max
        return combine([each or 0 for each in found])


@cache
def _kind_of_class(class_: type) -> Kind:
    return next((kind for kind, base in _BASES.items() if issubclass(class_, base)), OTHER)
