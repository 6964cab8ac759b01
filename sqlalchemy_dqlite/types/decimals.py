"""Converts the values of `Numeric`. A stored number stands for its shortest decimal, at its scale.

The members' functions `numeric_*()` have the same rules, for values that SQL computes.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import MAX_PREC, ROUND_HALF_UP, Context, Decimal, DefaultContext
from functools import cache
from math import isnan
from typing import Any

from sqlalchemy import types

from dqlite_dbapi import DataError

Processor = Callable[[Any], Any]
#: With which SQLAlchemy reads a column that has no scale.
DEFAULT_PLACES = 10
_EXACT = Context(prec=MAX_PREC, rounding=ROUND_HALF_UP)  # whatever the program's context is
_SAFE_DIGITS = 15  # of a float
_LARGE = 1e11  # from here on, a float may need more digits for the places of an amount
_CONVERSIONS = ("bind_processor", "result_processor", "bind_expression", "column_expression")


class _Nearest(float):
    """The float that is nearest to a decimal."""

    __slots__ = ("exact",)
    exact: Decimal


_USUAL = frozenset({Decimal, float, _Nearest})


class ExactNumeric(types.Numeric[Any]):
    """Passes integers as they are, and reads a float as the decimal that it stands for."""

    def bind_processor(self, dialect: object) -> Processor:
        """Return the function that converts a parameter. It is rounded only if it is stored."""
        return _converted

    def result_processor(self, dialect: object, coltype: object) -> Processor | None:
        """Return the function that converts a stored number."""
        if not self.asdecimal:
            return None
        places = self.scale if self.decimal_return_scale is None else self.decimal_return_scale
        return _reader(places, _as_stored)


class ComputedNumeric(ExactNumeric):
    """The result of a computation, which keeps all its places; `scale` is the least."""

    #: The keys of the parameters that give further places, as that of `round()` does.
    places_from: tuple[str, ...] = ()

    def result_processor(self, dialect: object, coltype: object) -> Processor:
        """Return the function that converts a number, or the text of a long one."""
        return _reader(self.scale or 0, _padded)


def _reader(scale: int | None, fit: Callable[[Decimal, Any], Decimal]) -> Processor:
    """Return what reads a number. Most are the nearest float to a short decimal of that scale."""
    places = DEFAULT_PLACES if scale is None else scale
    factor, limit = _factor_and_limit(places, _SAFE_DIGITS)
    multiply, unit = _EXACT.multiply, _unit(places)

    def read(value: Any) -> Decimal | None:
        if (type(value) is float or type(value) is int) and abs(value) < limit:
            units = round(value * factor)
            if units / factor == value:
                return multiply(units, unit)
        return None if value is None else fit(_decimal(value), scale)

    return read


def _factor_and_limit(scale: int | None, digits: int) -> tuple[int, float]:
    """Return 10**scale, and the size below which a float keeps all digits; 0 if none does."""
    if scale is None or not 0 <= scale <= _SAFE_DIGITS:
        return 1, 0
    return 10**scale, 10.0 ** (min(digits, _SAFE_DIGITS) - scale)


def is_decimal_type(type_: object) -> bool:
    """Whether a type is `Numeric`, and neither a `Float` nor one with its own conversions."""
    class_: type = type(type_)
    return _exact_class(class_) is not None


def exact_type(type_: types.TypeEngine[Any]) -> Any:
    """Return the type that converts for `type_`; that is the very same if it is no decimal."""
    class_: type = type(type_)
    exact = _exact_class(class_)
    return type_ if exact is None or isinstance(type_, exact) else type_.adapt(exact)


@cache
def _exact_class(class_: type) -> type[ExactNumeric] | None:
    if not issubclass(class_, types.Numeric) or issubclass(class_, types.Float):
        return None
    if class_ is types.Numeric or issubclass(class_, ExactNumeric):
        return ExactNumeric
    if any(getattr(class_, name) is not getattr(types.Numeric, name) for name in _CONVERSIONS):
        return None
    return type(class_.__name__, (class_, ExactNumeric), {})  # DECIMAL keeps its name in DDL


def scale_of(type_: types.Numeric[Any]) -> int | None:
    """Return the places to which a type rounds. Without a precision, its DDL has no scale."""
    return None if type_.precision is None else type_.scale


def as_operand(number: object) -> object:
    """Return a converted parameter for the members' functions; a long one becomes a text."""
    if isinstance(number, _Nearest) and number.exact.is_finite():
        return float(number) if _decimal(number) == number.exact else str(number.exact)
    return number


def has_scale(number: float, scale: int) -> bool:
    """Whether a converted parameter has at most so many places."""
    is_short = not isinstance(as_operand(number), str)
    return is_short and round(number, scale) == number


def in_turn(first: Processor | None, second: Processor) -> Processor:
    """Return what passes a parameter to its type's processor, and then to one of this module."""
    if first is None or (first is _converted and second is not as_operand):  # it converts too
        return second
    return lambda value: second(first(value))


def for_column(column: str, type_: Any) -> Processor:
    """Return what rounds a parameter to its column's scale, or raises `DataError`."""
    factor, limit = _factor_and_limit(scale_of(type_), type_.precision)

    def convert(given: Any) -> object:
        if type(given) in _USUAL or (type(given) is int and abs(given) < limit):
            number = float(given)
            if abs(number) < limit and round(number * factor) / factor == number:
                is_whole = number.is_integer() and not isinstance(given, float)
                return int(number) if is_whole else number
        return _rounded_for(column, type_, given)

    return convert


def _rounded_for(column: str, type_: Any, given: Any) -> object:
    number, scale = _converted(given), scale_of(type_)
    if scale is None and isinstance(number, _Nearest) and _is_endless(number):
        return float(number)
    is_exact = not isinstance(number, float) or isinstance(number, _Nearest)
    if number is None or (not is_exact and (scale is None or isnan(number))):
        return number  # a float has no digits to lose, and its NaN stands for NULL

    value = number.exact if isinstance(number, _Nearest) else _decimal(number)
    if not is_exact and type_.asdecimal and abs(number) < _LARGE:
        value = Decimal(f"{number:.{_SAFE_DIGITS}g}")  # as PostgreSQL does; 0.1 + 0.2 is 0.3
    if value.is_nan():
        raise DataError(f"{column} cannot hold NaN", hint="store None instead")
    if scale is not None:
        value = _rounded_to_fit(value, column, type_.precision, scale)
    stored = int(value) if _is_integer(value) else float(value)
    if type_.asdecimal and _as_stored(_decimal(stored), scale) != value:
        raise DataError(
            f"{value} has more digits than {column} can keep: 15, or a 64-bit integer",
            hint="round it, or declare a precision and a scale that leave at most 15 digits",
        )
    return stored


def _is_endless(number: _Nearest) -> bool:
    """Whether a decimal is a quotient or a float, which has no last digit that could be kept."""
    return len(number.exact.as_tuple().digits) >= DefaultContext.prec and abs(number) < _LARGE


def _rounded_to_fit(value: Decimal, column: str, precision: int, scale: int) -> Decimal:
    limit = precision - scale
    rounded = _as_stored(value, scale) if value.adjusted() < limit else value
    if rounded.is_infinite() or (rounded and rounded.adjusted() >= limit):
        raise DataError(
            f"{value} is too large for {column}, which is a Numeric({precision}, {scale})",
            hint="give the column a greater precision",
        )
    return rounded


def _decimal(number: Any) -> Decimal:
    if isinstance(number, float):
        return Decimal(float.__repr__(number))
    if isinstance(number, Decimal | int):
        return Decimal(number)
    if isinstance(number, str):
        float(number)  # raises a readable error
        return Decimal(number)
    return Decimal(int(number) if hasattr(number, "__index__") else repr(float(number)))


def _is_integer(value: Decimal) -> bool:
    return value.is_finite() and -(2**63) <= value < 2**63 and value == int(value)


def _converted(given: Any) -> Any:
    """Return what SQLite takes: an integer of 64 bits, or else a float."""
    if given is None or isinstance(given, float):
        return given
    value = given if type(given) is Decimal else _decimal(given)
    number = _Nearest(value)
    if number.is_integer() and _is_integer(value):
        return int(value)
    number.exact = value
    return number


def _as_stored(value: Decimal, scale: int | None) -> Decimal:
    """Return what a stored number stands for. Floats leave errors in their last digits."""
    if scale is None and len(value.as_tuple().digits) <= _SAFE_DIGITS:
        return _padded(value, DEFAULT_PLACES)
    unit = _unit(DEFAULT_PLACES if scale is None else scale)
    return _EXACT.plus(_EXACT.quantize(value, unit)) if value.is_finite() else value


@cache
def _unit(places: int) -> Decimal:
    return Decimal((0, (1,), -places))


def _padded(value: Decimal, places: int) -> Decimal:
    """Return a number with at least so many places, and no further zeros at its end."""
    rounded = _as_stored(value, places)
    return rounded if rounded == value else _EXACT.normalize(value)
