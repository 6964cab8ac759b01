"""Computes with dates, times and intervals, whose texts SQLite would take for their years.

A computation turns each operand into microseconds, and only its result back into a text.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import ScalarSelect, types
from sqlalchemy.exc import CompileError

from ...common.clock import NOW
from ...types.colspecs import stored_type
from ..inference.aggregates import EXTREMES, aggregate, extreme
from ..inference.elements import (
    ARITHMETIC,
    Element,
    bare,
    call_of,
    interval_parts,
    operands_of,
    origins_of,
)
from ..inference.kinds import DATE, DATETIME, INTEGER, INTERVAL, NUMBERS, TIME, UNTYPED, Kind
from ..inference.scope import Scope
from . import zones
from .microseconds import (
    DAY,
    HOUR,
    MINUTE,
    MONTHS_WITHOUT_TIME,
    SECOND,
    TIME_OUT_OF_RANGE,
    checked,
    from_text,
    remainder,
    rounded,
    seconds_of_number,
    seconds_of_text,
    to_text,
)

#: PostgreSQL has these for numbers, and not for intervals.
NUMERIC_FUNCTIONS = {"abs", "ceil", "ceiling", "floor", "round", "sign", "total", "trunc"}
_MONTHS = {"year": 12, "month": 1}
_LENGTHS = {"week": 7 * DAY, "day": DAY, "hour": HOUR, "minute": MINUTE, "second": SECOND}


def result_kind(scope: Scope, element: Element) -> Kind | None:
    """Return the kind of an operator's or aggregate's result, if this module compiles it.

    For `sqlite+dqlite://` that is only a time plus or minus an interval.
    """
    kind = scope.inference.computed(element)
    if kind is None or (kind is INTERVAL and scope.options.get("as_numbers")):
        return None
    if not scope.is_like_file:
        return kind
    is_shift = kind in (DATETIME, TIME) and INTERVAL in map(scope.kind, operands_of(element))
    return kind if is_shift else None


def computation(scope: Scope, element: Element) -> str | None:
    """Compile an operator or aggregate that computes with times.

    Raises `CompileError` for operands that SQLite would misread, and whose meaning is not known.
    """
    kind = result_kind(scope, element)
    if kind is None:
        if not (scope.is_like_file or scope.options.get("as_numbers")):
            _refuse_misread(scope, element)
        return None
    number = microseconds(scope, element)
    return f"({number} / {DAY})" if kind is INTEGER else to_text(number, kind)


def keep_numbers(scope: Scope, values: Sequence[Element], *, needs_number: bool = False) -> None:
    """Keep SQLite's arithmetic in this scope, if a difference of times meets a number.

    PostgreSQL refuses `ended - began > 60`. So the program means years, or stores Unix seconds.
    Raises `CompileError` if a subquery has made an interval of the difference already.
    """
    lengths = [each for each in values if scope.kind(each) is INTERVAL]
    if not lengths or not (needs_number or NUMBERS & {*map(scope.kind, values)}):
        return
    for each in map(bare, lengths):
        is_passed_on = not isinstance(each, ScalarSelect)
        if is_passed_on and any(x is not each and result_kind(scope, x) for x in origins_of(each)):
            raise CompileError(
                f"cannot use the interval {each} as a number: compare it with a timedelta, or use"
                ' extract("epoch", ...). If the times are stored as numbers, cast their difference'
                " to Integer in the subquery"
            )
    scope.options["as_numbers"] = True


def microseconds(scope: Scope, element: Element) -> str:
    """Compile a time as microseconds since 1970, or an interval or days as a length."""
    element = bare(element)
    if scope.inference.computed(element):
        return _compute(scope, element)

    name, arguments = call_of(element)
    if name == "timezone" and arguments[1:]:
        fraction = remainder(microseconds(scope, arguments[1]), SECOND)
        return f"({epoch_seconds(scope, element)} * {SECOND} + {fraction})"
    if arguments and name in ("coalesce", *EXTREMES):  # else nesting would multiply the SQL
        values = [microseconds(scope, each) for each in arguments]
        return extreme(name, values) if name in EXTREMES else f"coalesce({', '.join(values)})"

    text, kind = scope.operand(element), scope.kind(element)
    if kind is INTEGER:
        return f"({text} * {DAY})"
    if text == "CURRENT_TIMESTAMP":
        return f"(unixepoch({text}) * {SECOND})"
    if text == NOW:
        return "((unixepoch('now') * 1000 + substr(strftime('%f', 'now'), 4)) * 1000)"
    if isinstance(element, ScalarSelect):  # run it once
        return f"(SELECT {from_text('value', kind)} FROM (SELECT {text} AS value))"  # noqa: S608
    return from_text(text, kind)


def whole_seconds(scope: Scope, time: Element) -> str:
    """Compile a time as the arguments of one of SQLite's date functions."""
    if scope.inference.computed(bare(time)):
        return seconds_of_number(microseconds(scope, time))
    if call_of(bare(time))[0] == "timezone" and scope.kind(time) is DATETIME:
        return f"{epoch_seconds(scope, time)}, 'unixepoch'"
    return seconds_of_text(scope.sql(time))


def epoch_seconds(scope: Scope, time: Element) -> str:
    """Compile a time as whole seconds since 1970. That of `timezone()` is the one of its clock."""
    name, arguments = call_of(bare(time))
    if name != "timezone" or not arguments[1:]:
        return checked(f"unixepoch({whole_seconds(scope, time)})", witness(scope, time))
    zone, value = arguments[:2]
    zones.require_time(scope, "timezone", value)
    to_local = scope.inference.is_instant(value)
    return zones.shifted(scope, zone, epoch_seconds(scope, value), to_local=to_local)


def timezone(scope: Scope, call: Element) -> str | None:
    """Compile `timezone(zone, time)`."""
    _, arguments = call_of(call)
    if not arguments[1:]:
        return None
    if zones.is_utc(scope, arguments[0]) and scope.kind(arguments[1]) is not DATE:
        return scope.operand(arguments[1])
    fraction = remainder(microseconds(scope, arguments[1]), SECOND)
    return f"(datetime({epoch_seconds(scope, call)}, 'unixepoch') || printf('.%06d', {fraction}))"


def witness(scope: Scope, time: Element) -> str:
    """Compile the shortest SQL that is NULL only if a time is."""
    return (
        microseconds(scope, time) if scope.inference.computed(bare(time)) else scope.operand(time)
    )


def _compute(scope: Scope, element: Element) -> str:
    operands = operands_of(element)
    if interval_parts(element):
        months, length = _months_and_length(scope, element)
        if not months:
            return length
        return checked(
            f"iif({months}, NULL, {length})", f"({months} + {length})", MONTHS_WITHOUT_TIME
        )
    if not operands:
        total = aggregate(scope, element, lambda value: microseconds(scope, value))
        return total if call_of(element)[0] == "sum" else rounded(total)
    if len(operands) == 1:
        return f"(-{microseconds(scope, operands[0])})"

    sign = ARITHMETIC[element.operator]
    if sign in "*/":
        factors = (
            microseconds(scope, each)
            if scope.kind(each) is INTERVAL
            else f"({scope.operand(each)} + 0.0)"
            for each in operands
        )
        return rounded(f" {sign} ".join(factors))
    kind = scope.inference.computed(element)
    if kind is not INTERVAL and any(_is_in_units(scope, each) for each in operands):
        total = _shifted(scope, sign, operands)
    else:
        total = f"({f' {sign} '.join(microseconds(scope, each) for each in operands)})"
    return remainder(total, DAY) if kind is TIME else total


def _is_in_units(scope: Scope, element: Element) -> bool:
    """Whether an interval is made of `interval_parts`, and so may have months."""
    element = bare(element)
    is_sum = scope.inference.computed(element) is INTERVAL
    return is_sum and bool(
        interval_parts(element) or any(_is_in_units(scope, each) for each in operands_of(element))
    )


def _shifted(scope: Scope, sign: str, operands: Sequence[Element]) -> str:
    """Add intervals to a time in turn. The months of each come first, and stop at a last day."""
    first, *others = sorted(operands, key=lambda each: scope.kind(each) not in (DATETIME, DATE))
    if _is_in_units(scope, first):  # before a time of day
        first, others = others[0], [first, *others[1:]]
    time = microseconds(scope, first)
    for each in others:
        months, length = _months_and_length(scope, bare(each))
        if months:
            moved = f"{seconds_of_number(time)}, ({sign}{months}) || ' months', 'floor'"
            seconds = checked(f"unixepoch({moved})", f"({time} + {months})", TIME_OUT_OF_RANGE)
            time = f"{seconds} * {SECOND} + {remainder(time, SECOND)}"
        time = f"({time} {sign} {length})"
    return time


def _months_and_length(scope: Scope, interval: Element) -> tuple[str, str]:
    """Compile the months of an interval, or nothing if it has none; and its other microseconds."""
    if not _is_in_units(scope, interval):
        return "", microseconds(scope, interval)
    if parts := interval_parts(interval):
        months, length = (
            " + ".join(f"{scope.operand(n)} * {sizes[unit]}" for n, unit in parts if unit in sizes)
            for sizes in (_MONTHS, _LENGTHS)
        )
        return months and f"({months})", rounded(f"({length})") if length else "0"

    operands = [*map(bare, operands_of(interval))]
    sign = ARITHMETIC.get(interval.operator, "-")
    pairs = [
        _months_and_length(scope, each)
        if scope.kind(each) is INTERVAL
        else (f"({scope.operand(each)} + 0.0)",) * 2
        for each in operands
    ]
    pairs = pairs if pairs[1:] else [("", "0"), *pairs]
    months, length = (
        f"({f' {sign} '.join(x or '0' for x in each)})" for each in zip(*pairs, strict=True)
    )
    return months, rounded(length)


def _refuse_misread(scope: Scope, element: Element) -> None:
    operands = operands_of(element)
    kinds = [*map(scope.kind, operands)]
    sign = ARITHMETIC.get(element.operator) if operands else None
    if (sign, kinds) == ("-", [DATE, UNTYPED]) or (sign, {*kinds}) == ("+", {DATE, UNTYPED}):
        raise CompileError(
            f"cannot tell whether {operands[kinds.index(UNTYPED)]} is a number of days or a date:"
            " give it a type, as with cast(..., Integer) or type_=Date"
        )
    # A difference is an interval too, even of times whose format is not known here.
    if not operands or {INTERVAL, TIME}.isdisjoint(map(scope.kind, (element, *operands))):
        return
    stored = [stored_type(each.type, scope.compiler.dialect) for each in operands]
    if any(isinstance(each, types.DateTime | types.Time) for each in stored):
        named = f" {sign} ".join(repr(each.type) for each in operands)
        raise CompileError(
            f"cannot compute {named}. An interval can be added to a time in SQLAlchemy's own"
            " format, and be multiplied or divided by a number. For other results, use"
            ' extract("epoch", ...) or SQLite\'s date functions'
        )
